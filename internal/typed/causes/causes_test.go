package causes

import (
	"database/sql"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"
)

type quotaError struct {
	Tenant string
	Retry  time.Duration
	code   int
	Err    error
	Notify func() `peercache:"-"`
}

func (e *quotaError) Error() string { return "quota of " + e.Tenant }
func (e *quotaError) Unwrap() error { return e.Err }

type codeError int

func (e codeError) Error() string { return fmt.Sprint("code ", int(e)) }

func typeOf[E error](t testing.TB) *Type {
	t.Helper()
	typ, err := NewType(reflect.TypeFor[E]())
	if err != nil {
		t.Fatal(err)
	}
	return typ
}

func listOf(t testing.TB, errs ...error) *List {
	t.Helper()
	l, err := New(errs, nil, func(name string, err error) { t.Errorf("lost %s: %v", name, err) })
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestSentinelsAreMatchedByTextNotPosition(t *testing.T) {
	sent, banned, denied := errors.New("banned"), errors.New("banned"), errors.New("permission denied")
	description := listOf(t, errors.New("other"), sent, errors.New("unknown")).Describe(fmt.Errorf("user 7: %w, %w", sent, syscall.EACCES))
	got := listOf(t, banned, denied).Error(description, "", nil)
	for target, want := range map[error]bool{banned: true, fs.ErrPermission: true, denied: false, fs.ErrNotExist: false} {
		if errors.Is(got, target) != want {
			t.Errorf("errors.Is(%v) is %v", target, !want)
		}
	}
	if want := "user 7: banned, " + syscall.EACCES.Error(); got.Error() != want {
		t.Errorf("text %q, want %q", got, want)
	}
}

func TestTypesArriveWithTheirFields(t *testing.T) {
	l := listOf(t, typeOf[*quotaError](t), typeOf[codeError](t), typeOf[*fs.PathError](t))
	inner := &fs.PathError{Op: "open", Path: "\xff", Err: sql.ErrNoRows}
	got := errors.Join(&quotaError{"acme", time.Second, 429, inner, func() {}}, codeError(7))
	for range 2 { // as from a loader that has asked a third node
		got = l.Error(l.Describe(got), "", nil)
		q, ok := errors.AsType[*quotaError](got)
		if !ok || q.Tenant != "acme" || q.Retry != time.Second || q.code != 429 || q.Notify != nil || q.Err.Error() != inner.Error() {
			t.Fatalf("got %#v", q)
		}
		if p, ok := errors.AsType[*fs.PathError](q.Err); !ok || p.Path != "\xff" || !errors.Is(p, sql.ErrNoRows) {
			t.Errorf("the inner error is %#v", p)
		}
		if code, _ := errors.AsType[codeError](got); code != 7 || !l.Has(got) {
			t.Errorf("code %d, listed %v", code, l.Has(got))
		}
	}
	if q, ok := errors.AsType[*quotaError](l.Error(l.Describe(&quotaError{}), "", nil)); !ok || q.Err != nil {
		t.Errorf("the zero error arrives as %#v", q)
	}
	if l.Has(sql.ErrNoRows) {
		t.Error("a standard error counts as listed")
	}
}

// Types that are declared in functions stand for the versions of a type: they have one name.
func TestNewVersionOfTypeKeepsCommonFields(t *testing.T) {
	description := func() string {
		type apiError struct {
			error
			Code, Dropped int
		}
		return listOf(t, typeOf[apiError](t)).Describe(apiError{sql.ErrNoRows, 403, 1})
	}()
	t.Run("added field", func(t *testing.T) {
		type apiError struct {
			Added string
			Code  int
			error
		}
		if got, _ := errors.AsType[apiError](listOf(t, typeOf[apiError](t)).Error(description, "", nil)); got.Code != 403 {
			t.Errorf("got %#v", got)
		}
	})
	t.Run("changed field", func(t *testing.T) {
		type apiError struct {
			error
			Code uint
		}
		if got, ok := errors.AsType[apiError](listOf(t, typeOf[apiError](t)).Error(description, "", nil)); ok {
			t.Errorf("got %#v, want no such error", got)
		}
	})
}

func TestOversizedAndCyclicErrorsKeepTheRest(t *testing.T) {
	var lost string
	l, _ := New([]error{typeOf[*quotaError](t), typeOf[*ringError](t)}, nil, func(name string, _ error) { lost = name })
	got := l.Error(l.Describe(&quotaError{Tenant: strings.Repeat("x", 2*MaxBytes), Err: sql.ErrNoRows}), "", nil)
	if l.Has(got) || !errors.Is(got, sql.ErrNoRows) || !strings.HasSuffix(lost, "causes.quotaError") {
		t.Errorf("listed %v, lost %q: want only the sentinel, and the type reported", l.Has(got), lost)
	}
	lost = ""
	got = l.Error(l.Describe(errors.Join(sql.ErrNoRows, &ringError{(*quotaError)(nil)})), "", nil)
	if !errors.Is(got, sql.ErrNoRows) || lost == "" {
		t.Errorf("after a panic in an inner error: %v, lost %q", got, lost)
	}
	ring := new(ringError)
	ring.Next = ring
	if !l.Has(l.Error(l.Describe(ring), "", nil)) {
		t.Error("an error that contains itself does not arrive")
	}
}

type codes chan int

func (codes) Error() string { return "codes" }

type ringError struct{ Next error }

func (*ringError) Error() string { return "ring" }

func TestUnusableListIsRefused(t *testing.T) {
	same := errors.New("same")
	listOf(t, same, same, sql.ErrNoRows, typeOf[codeError](t), typeOf[codeError](t))
	for want, errs := range map[string][]error{"element 1 is nil": {same, nil}, `text "same"`: {same, errors.New("same")}} {
		if _, err := New(errs, nil, nil); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("New: %v, want an error with %q", err, want)
		}
	}
	for want, typ := range map[string]reflect.Type{
		"interface": reflect.TypeFor[error](),
		"causes.codes is a chan; fix: let the loader": reflect.TypeFor[codes](),
	} {
		if _, err := NewType(typ); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("NewType(%v): %v, want an error with %q", typ, err, want)
		}
	}
}

func FuzzDescription(f *testing.F) {
	l := listOf(f, typeOf[*quotaError](f), typeOf[codeError](f), sql.ErrTxDone)
	f.Add(l.Describe(errors.Join(&quotaError{Tenant: "acme", Err: codeError(1)}, sql.ErrTxDone, fs.ErrNotExist)))
	f.Add(l.Describe(&quotaError{Err: fmt.Errorf("read: %w", io.EOF)}))
	f.Add(withMarks(make([]uint64, 1000)...))
	f.Add(withMarks(sumOf(sql.ErrTxDone), sumOf(errOwn)))
	f.Add("\x2a\x03abc") // less than one mark
	f.Fuzz(func(t *testing.T, description string) {
		err := l.Error(description, "text", fs.ErrClosed)
		_ = l.Has(err)
		if n := len(marksOf(err)); n > maxMarks || errors.Is(err, errOwn) {
			t.Errorf("got %d marks, want at most %d, and none that matches an error of the library", n, maxMarks)
		}
		if len(err.Error()) > 1<<10 || !errors.Is(err, fs.ErrClosed) {
			t.Errorf("got %q, want a short text and the error of the status", err)
		}
	})
}
