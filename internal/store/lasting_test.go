package store

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// The owner's answer is about the Copy that the process had when it asked.
func TestAnswerOfOwnerDoesNotApplyToLaterCopy(t *testing.T) {
	for name, answer := range map[string]func(*Store, *Unconfirmed){
		"confirmed": func(s *Store, u *Unconfirmed) { s.Confirm(u, clock.Now()) },
		"refuted":   (*Store).Refute,
	} {
		synctest.Test(t, func(t *testing.T) {
			s, _ := newMember(func(c *Config) { c.CopiesLast = true })
			fetch := func(value string, proof func(*Call) Proof) {
				r := resultOf(s, value, time.Hour)
				r.CameAt = clock.Now()
				accept(s, "k", r, proof(start(t, s, "k", How{Source: Fetch, Ring: s.Ring().Version})))
			}
			fetch("old", OwnerProof)
			time.Sleep(testCopyTTL)
			u, mustAsk := s.AwaitConfirmation("k")
			if !mustAsk {
				t.Fatal("the Copy wants no confirmation")
			}
			s.Forget("k")
			fetch("not from the owner", FetchProof)
			answer(s, &u)
			if _, ok := s.Peek("k"); !ok {
				t.Errorf("%s: the later Copy is gone", name)
			}
			time.Sleep(testCopyTTL)
			if _, ok := s.Peek("k"); ok {
				t.Errorf("%s: the later Copy lasts", name)
			}
		})
	}
}
