package transport

import "github.com/peercache/peercache/internal/base/clock"

// A backlog holds the answers of loads that finished while the write queue of their connection was full. The answers
// move to the queue one batch at a time. That way each write has its own deadline, a value is freed as soon as it is
// written, and answers from memory do not wait behind the whole backlog.
type backlog struct {
	answers []backloggedAnswer // the oldest first
	bytes   int
}

type backloggedAnswer struct {
	lateAnswer
	id    uint64 // of the request
	index int    // of the key
}

// answerOverhead is the memory of a backloggedAnswer.
const answerOverhead = 80

func (b *backloggedAnswer) size() int {
	return answerOverhead + len(b.answer.Value) + len(b.answer.Text)
}

func (b *backlog) empty() bool { return len(b.answers) == 0 }

func (b *backlog) add(id uint64, index int, a Answer) {
	b.answers = append(b.answers, backloggedAnswer{lateAnswer{a, clock.Now()}, id, index})
	b.bytes += b.answers[len(b.answers)-1].size()
}

// moveTo moves the next batch to a queue. It does so even if the queue is full, because answers from memory could
// otherwise keep the backlog waiting forever.
func (b *backlog) moveTo(q *queue) {
	if b.empty() {
		return
	}
	now, copied, before := clock.Now(), len(q.buf), b.bytes
	for !b.empty() && before-b.bytes < maxBatch && len(q.buf)-copied < maxCopied {
		next := &b.answers[0]
		q.answer(next.id, next.index, next.at(now))
		b.bytes -= next.size()
		*next, b.answers = backloggedAnswer{}, b.answers[1:]
	}
	if b.empty() {
		b.answers = nil
	}
}
