package engine

import (
	"math"
	"testing"
	"time"
)

func TestRecordKeepsEveryFieldOfItem(t *testing.T) {
	cfg := &Config{StaleFor: time.Minute, CopyTTL: time.Second}
	for _, want := range []item{
		{bytes: "value", size: 5, expires: 7, ring: 1<<32 - 1, lead: math.MinInt32 * leadUnit, failures: 1<<8 - 1, epoch: 1<<16 - 1, custody: 3, final: true},
		{bytes: "hot", size: 3, expires: 7, lead: math.MaxInt32 * leadUnit, wanted: true},
		{size: 1<<32 - 1, value: Ref(new(int)), expires: 7, inflated: true},
		{bytes: "encoded", size: 7, decoded: new(decoded), expires: 7},
		{bytes: "copy", size: 4, expires: 7, copied: true, ring: 1, epoch: 1, lead: 5 * leadUnit},
		{expires: 7, notFound: true, custody: 1, failures: 1},
	} {
		rec, terms := recordOf(&want, cfg)
		if got := rec.item(terms.Expires, cfg); got != want {
			t.Errorf("the record of %+v becomes %+v", want, got)
		}
	}
}

func TestCopyEndsExactlyWhateverItsLead(t *testing.T) {
	for _, copyTTL := range []time.Duration{time.Second, -1} {
		for _, ttl := range []time.Duration{time.Second + 1, time.Hour + 7, 10 * 365 * 24 * time.Hour} {
			cfg, it := &Config{CopyTTL: copyTTL}, item{expires: int64(ttl)}
			it.asCopy(int64(time.Second))
			rec, terms := recordOf(&it, cfg)
			if got := rec.item(terms.Expires, cfg); got.freshUntil() != int64(time.Second) || got.expires > it.expires {
				t.Errorf("a copy of an entry for %v is served for %v and kept for %v", ttl, time.Duration(got.freshUntil()), time.Duration(got.expires))
			}
		}
	}
}
