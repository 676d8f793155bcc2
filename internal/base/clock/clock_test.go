package clock

import (
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestZeroIsLongAgo(t *testing.T) {
	check := func(t *testing.T) {
		const year, longestOption = 365 * 24 * time.Hour, math.MaxInt64 / 4
		var zero int64
		if age := time.Duration(Now() - zero); age < year || zero != Past {
			t.Errorf("the zero time is %v ago and Past is %d, want over a year and 0", age, int64(Past))
		}
		if After(After(After(Now(), 50*year), longestOption), longestOption) == Never {
			t.Error("after 50 years, the longest MaxTTL and StaleFor no longer fit into a time")
		}
	}
	check(t)
	synctest.Test(t, check)
}

func TestMarkCountsFromStartOfProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if got, want := Mark(), uint64(time.Since(base)); got != want {
			t.Errorf("Mark() = %d, want %d", got, want)
		}
		for mark, want := range map[uint64]int64{Mark(): Now(), math.MaxInt64: Never, math.MaxInt64 + 1: Past} {
			if got := OfMark(mark); got != want {
				t.Errorf("OfMark(%d) = %d, want %d", mark, got, want)
			}
		}
	})
}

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
