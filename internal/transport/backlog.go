package transport

import "github.com/peercache/peercache/internal/base/clock"

// A backlog holds the answers that wait for room in a connection's write queue.
//
// When a load finishes, its goroutine must hand over the answer without blocking, even if the peer
// is reading slowly and the queue is full. The answer then goes to the backlog. The goroutine that
// writes to the connection moves answers from there to the queue, one batch before each write.
// Compared with letting the queue grow, this has three advantages:
//
//   - each write is short, and has its own deadline;
//   - a value is freed as soon as it is written;
//   - answers from memory, which go straight to the queue, do not wait behind the whole backlog.
//
// The backlog is limited, so that a peer that never reads its answers cannot use up this process's
// memory. If a value does not fit, connAnswers.Answer replaces it with Status_LARGE, and the peer
// asks again on a connection for large values. If the backlog of that connection is full too, the
// answer is Status_BUSY.
//
// The mutex of the serverConn guards its backlog. The zero value is an empty backlog.
type backlog struct {
	answers []backloggedAnswer // oldest first
	bytes   int                // the sum of their sizes
}

// A backloggedAnswer is the answer to one key of a request.
type backloggedAnswer struct {
	lateAnswer
	id    uint64 // the ID of the request
	index int    // the position of the key in the request
}

// answerOverhead is the size in bytes of a backloggedAnswer, without its value and error text.
const answerOverhead = 80

// size returns the number of bytes that the answer keeps in memory.
func (b *backloggedAnswer) size() int {
	return answerOverhead + len(b.answer.Value) + len(b.answer.Text)
}

func (b *backlog) empty() bool { return len(b.answers) == 0 }

// add appends the answer to the key at index in the request with the given ID.
func (b *backlog) add(id uint64, index int, a Answer) {
	b.answers = append(b.answers, backloggedAnswer{lateAnswer{a, clock.Now()}, id, index})
	b.bytes += b.answers[len(b.answers)-1].size()
}

// moveTo moves the next batch of answers to q, and reduces their TTLs by the time that they waited.
// It does so even if q is full, because otherwise a steady stream of answers from memory could
// starve the backlog.
func (b *backlog) moveTo(q *queue) {
	if b.empty() {
		return
	}
	now, bufLenBefore, bytesBefore := clock.Now(), len(q.buf), b.bytes
	for !b.empty() &&
		bytesBefore-b.bytes < maxBatchBytes && // limit the size of the batch
		len(q.buf)-bufLenBefore < maxCopied { // limit the part of it that q has to copy
		next := &b.answers[0]
		q.answer(next.id, next.index, next.asOf(now))
		b.bytes -= next.size()
		*next, b.answers = backloggedAnswer{}, b.answers[1:] // zero the slot to release its value
	}
	if b.empty() {
		b.answers = nil
	}
}
