package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestAfterDoesNotOverflow(t *testing.T) {
	if got := After(Never-5, time.Second); got != Never {
		t.Errorf("After(Never-5, 1s) = %d, want Never", got)
	}
	if got := After(7, time.Second); got != 7+int64(time.Second) {
		t.Errorf("After(7, 1s) = %d", got)
	}
}

func TestLimiterAllowsOncePerMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limiter
		for range 3 {
			if !l.Allow() || l.Allow() {
				t.Error("want exactly one of two calls allowed")
			}
			time.Sleep(time.Minute)
		}
	})
}
