package codec

import (
	"errors"
	"io"
	"math/bits"
	"reflect"
	"testing"
	"testing/synctest"
	"time"
)

// A wideFlags has one flag for a rank, and one in a high bit.
type wideFlags int64

func (f wideFlags) MarshalText() ([]byte, error) { return rankName(bits.TrailingZeros64(uint64(f))) }

func (f *wideFlags) UnmarshalText(b []byte) error {
	var n int
	err := parseRank(&n, b)
	*f = 1<<40 | 1<<n
	return err
}

func TestManyFlagsAndOptionalEnumStructsKeepTheirMeaningInDeploy(t *testing.T) {
	admins := func(n int) []any {
		return []any{new(wideFlags(1<<40 | 1<<n)), &maybe[wrappedRank]{wrappedRank{n}}, &maybe[titledRank]{titledRank{n, "admin"}}}
	}
	for i, v := range admins(1) {
		got, err := acrossDeploy(t, v, []string{"guest", "admin"}, []string{"guest", "member", "admin"})
		if want := admins(2)[i]; err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%T: got %v, error %v, want %v", v, reflect.ValueOf(got).Elem(), err, reflect.ValueOf(want).Elem())
		}
	}
}

// Other forms of a deadline.
type (
	unsignedDeadline uint32
	wrappedDeadline  struct{ At int64 }
)

func (d unsignedDeadline) MarshalText() ([]byte, error) { return deadline(d).MarshalText() }
func (d wrappedDeadline) MarshalText() ([]byte, error)  { return deadline(d.At).MarshalText() }
func (d *wrappedDeadline) UnmarshalText(b []byte) error { return (*deadline)(&d.At).UnmarshalText(b) }

func (d *unsignedDeadline) UnmarshalText(b []byte) error {
	var at deadline
	err := at.UnmarshalText(b)
	*d = unsignedDeadline(at)
	return err
}

func TestUnsignedOrWrappedTimeWhoseMethodsReadTheClockArrivesExactly(t *testing.T) {
	type deadlines struct {
		Unsigned unsignedDeadline
		Wrapped  wrappedDeadline
	}
	synctest.Test(t, func(t *testing.T) {
		at := time.Now().Add(time.Hour).Unix()
		got, want := deadlines{}, deadlines{unsignedDeadline(at), wrappedDeadline{at}}
		data, _ := encode(t, want)
		time.Sleep(5 * time.Minute)
		if err := decodeAt(t, data, &got); err != nil || got != want {
			t.Errorf("got %v, error %v, want %v", got, err, want)
		}
	})
}

// An ending has text methods that look up its cause, and binary methods that copy it.
type ending struct{ cause error }

func (ending) MarshalText() ([]byte, error)      { return nil, nil }
func (e *ending) UnmarshalText([]byte) error     { e.cause = io.EOF; return nil }
func (e ending) MarshalBinary() ([]byte, error)  { return []byte(e.cause.Error()), nil }
func (e *ending) UnmarshalBinary(b []byte) error { e.cause = errors.New(string(b)); return nil }

func TestPointerInInterfaceArrivesAlthoughBinaryMethodsCopyIt(t *testing.T) {
	keepsPointers(t, ending{io.EOF}, ending{})
	survives(t, ending{errors.New("another cause")})
}
