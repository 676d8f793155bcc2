package peercache

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestBytesOfAllKindsHaveOneFingerprint(t *testing.T) {
	s, err1 := formOf[string](Codec{})
	b, err2 := formOf[[]byte](Codec{})
	v, err3 := formOf[ByteView](Codec{})
	if err1 != nil || err2 != nil || err3 != nil || s.fingerprint != b.fingerprint || b.fingerprint != v.fingerprint {
		t.Errorf("string, []byte and ByteView: %d, %d and %d", s.fingerprint, b.fingerprint, v.fingerprint)
	}
}

func TestNewNamesFieldThatJSONLoses(t *testing.T) {
	type secret struct{ Name, prefs string } //nolint:unused // prefs is there to be lost
	defer func() {
		if v := fmt.Sprint(recover()); !strings.HasPrefix(v, `peercache: New("users"): secret.prefs is unexported`) {
			t.Errorf("panic %q, want the field", v)
		}
	}()
	New("users", func(context.Context, string) (secret, time.Duration, error) { return secret{}, 0, nil }, nil)
}

func TestRecordKeepsEveryFieldOfItem(t *testing.T) {
	s := &store{staleFor: time.Minute, copyTTL: time.Second}
	for _, want := range []item{
		{bytes: "value", size: 5, expires: 7, ring: 1<<32 - 1, retry: 1<<32 - 1, failures: 1<<8 - 1, pauses: 1<<16 - 1, owed: 7},
		{bytes: "hot", size: 3, expires: 7, ahead: 1<<32 - 1, wanted: true},
		{size: 1<<32 - 1, decoded: new(decoded), expires: 7, inflated: true},
		{bytes: "copy", size: 4, expires: 7, copied: true, ring: 1, pauses: 1, spare: 5 * int64(retryUnit)},
		{expires: 7, notFound: true, owed: 1, failures: 1, retry: 1},
	} {
		if got := s.itemOf(s.recordOf(want), s.terms(want).Expires); got != want {
			t.Errorf("the record of %+v becomes %+v", want, got)
		}
	}
}
