package atcall_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
	"github.com/peercache/peercache/internal/testtier"
)

// Each caller has an error of its own.
func TestCallerOfFailingKeyGetsItsOwnErrorOrIsRefusedAtLoadTimeout(t *testing.T) {
	const timeout = 2 * time.Second
	everywhere(t, &peercache.Options{LoadTimeout: timeout}, func(t *testing.T, s setUp) {
		loads := newRecorder()
		var refused atomic.Int64
		stream(50, lasting(4*time.Second), func(i int) {
			own, began := fmt.Errorf("caller %d", i), time.Now()
			_, err := s.at(i).GetOrLoad(t.Context(), s.key, loads.returning(150*time.Millisecond, own))
			switch took := time.Since(began); {
			case errors.Is(err, peercache.ErrOverloaded) && took == timeout:
				refused.Add(1)
			case !errors.Is(err, own):
				t.Errorf("caller %d gets %v after %v", i, err, took)
			}
		})
		if n := loads.since(time.Second).atOnce(); n != 1 {
			t.Errorf("%d functions have run at once after the first burst, want 1", n)
		}
		if counted := s.sum(func(s peercache.Stats) int64 { return s.Overloads }); counted != refused.Load() || counted < 100 {
			t.Errorf("%d callers were refused and %d counted, want most of the 200", refused.Load(), counted)
		}
	})
}

// A load balancer takes the processes in turns, so none of them has two callers at once.
func TestKeyFailsAmongManyProcesses(t *testing.T) {
	testtier.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		s := newProcesses(t, 8, nil, nil)
		loads := newRecorder()
		stream(22, lasting(3*time.Second), func(i int) {
			_, _ = s.at(i).GetOrLoad(t.Context(), s.key, loads.returning(100*time.Millisecond, errDenied))
		})
		if n := loads.since(time.Second).atOnce(); n != 1 {
			t.Errorf("%d functions have run at once after the first burst, want 1", n)
		}
	})
}

// burst lets 30 callers ask at once, and fails the test unless all have the error of their functions after four calls in a row.
func (s setUp) burst(t *testing.T) {
	t.Helper()
	var callers sync.WaitGroup
	began := time.Now()
	for i := range 30 {
		callers.Go(func() { ownResult{err: errDenied}.ask(t, s.at(i), s.key) })
	}
	callers.Wait()
	if time.Since(began) > 450*time.Millisecond {
		t.Errorf("a burst has taken %v, want four times the 100 ms of one function", time.Since(began))
	}
}

func TestKeyStopsFailingWhenNoCallerWaits(t *testing.T) {
	everywhere(t, nil, func(t *testing.T, s setUp) {
		s.burst(t)
		s.burst(t)
		stream(100, lasting(2*time.Second), func(i int) {
			ctx, cancel := within(t, time.Second)
			defer cancel()
			_, _ = s.at(i).GetOrLoad(ctx, s.key, newRecorder().returning(100*time.Millisecond, errDenied))
		})
		clustertest.Settle()
		s.burst(t)
	})
}

// When the origin is back, the row is gone. Nothing is stored, so each caller needs its own function.
func TestKeyStopsFailingAtSuccessThatIsNotStored(t *testing.T) {
	everywhere(t, nil, func(t *testing.T, s setUp) {
		loads, requests := newRecorder(), newRecorder()
		stream(100, lasting(4*time.Second), func(i int) {
			_ = requests.record(func() error {
				_, err := s.at(i).GetOrLoad(t.Context(), s.key, func(ctx context.Context) (string, time.Duration, error) {
					if time.Since(loads.began) < 2*time.Second {
						return loads.returning(100*time.Millisecond, errDenied)(ctx)
					}
					return loads.returning(100*time.Millisecond, peercache.ErrNotFound)(ctx)
				})
				return err
			})
		})
		for _, r := range requests.since(0) {
			if r.to > max(r.from, 2*time.Second)+600*time.Millisecond {
				t.Fatalf("a caller has waited from %v to %v, although the origin was back at 2s", r.from, r.to)
			}
		}
	})
}

// A function that ignores its context keeps the key's callers in this process from being forgotten.
func TestKeyStopsFailingWhenItIsLoaded(t *testing.T) {
	everywhere(t, nil, func(t *testing.T, s setUp) {
		var hung sync.WaitGroup
		defer hung.Wait()
		hung.Go(func() {
			ctx, cancel := within(t, 50*time.Millisecond)
			defer cancel()
			_, _ = s.at(0).GetOrLoad(ctx, s.key, hangs)
		})
		time.Sleep(100 * time.Millisecond)
		s.burst(t)
		want(t, s.at(0), s.key, new(origin).returns("v", 0), "v")
		if err := s.at(0).Remove(t.Context(), s.key); err != nil {
			t.Fatal(err)
		}
		s.burst(t)
	})
}

func TestGetBesideFailingKeyMissesSoon(t *testing.T) {
	everywhere(t, nil, func(t *testing.T, s setUp) {
		loads := newRecorder()
		stream(100, lasting(time.Second), func(i int) {
			if i%10 > 0 {
				_, _ = s.at(i).GetOrLoad(t.Context(), s.key, loads.returning(20*time.Millisecond, errDenied))
				return
			}
			began := time.Now()
			if _, err := s.at(i).Get(t.Context(), s.key); !errors.Is(err, peercache.ErrNotFound) || time.Since(began) > 150*time.Millisecond {
				t.Errorf("Get returns %v after %v, want a miss within 150 ms", err, time.Since(began))
			}
		})
	})
}

func TestTurnsRotateAmongProcesses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const processes = 5
		s := newProcesses(t, processes, nil, nil)
		var loads [processes]*recorder
		for i := range loads {
			loads[i] = newRecorder()
		}
		stream(100, lasting(5*time.Second), func(i int) {
			ctx, cancel := within(t, 3*time.Second)
			defer cancel()
			_, _ = s.at(i).GetOrLoad(ctx, s.key, loads[i%processes].returning(100*time.Millisecond, errDenied))
		})
		var turns []int
		for _, r := range loads {
			turns = append(turns, len(r.since(time.Second))-len(r.since(5*time.Second)))
		}
		if slices.Max(turns)-slices.Min(turns) > 1 || slices.Min(turns) < 7 {
			t.Errorf("the processes have had %v turns, want 8 each", turns)
		}
	})
}

// The good callers appear when the key is failing already. They are all in the last process, and the others have any deadline or none.
func TestGoodCredentialsGetFailingKeyCached(t *testing.T) {
	testtier.Slow(t)
	const call = 100 * time.Millisecond
	for _, processes := range []int{1, 4} {
		for _, badTimeout := range []time.Duration{0, 500 * time.Millisecond, time.Second, 5 * time.Second} {
			for _, offset := range testtier.FullOr([]int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}, []int{0, 7}) {
				synctest.Test(t, func(t *testing.T) {
					s := newProcesses(t, processes, nil, nil)
					loads := newRecorder()
					stream(100, func(elapsed time.Duration) bool { return elapsed < 10*time.Second && !s.isCached() }, func(i int) {
						in, timeout, err := s.at(i), badTimeout, errDenied
						if i >= 100 && i%10 == offset {
							in, timeout, err = s.at(processes-1), time.Second, nil
						}
						ctx, cancel := within(t, timeout)
						defer cancel()
						_, _ = in.GetOrLoad(ctx, s.key, loads.returning(call, err))
					})
					if turns := len(loads.since(time.Second)); !s.isCached() || turns > 60 {
						t.Errorf("%d processes, timeout %v, offset %d: cached: %t after %d turns", processes, badTimeout, offset, s.isCached(), turns)
					}
				})
			}
		}
	}
}

func TestNoWorkerOfFailingKeyWaitsForever(t *testing.T) {
	everywhere(t, nil, func(t *testing.T, s setUp) {
		var workers sync.WaitGroup
		loads := newRecorder()
		for i := range 20 {
			workers.Go(func() {
				for time.Since(loads.began) < 12*time.Second {
					if _, err := s.at(i).GetOrLoad(t.Context(), s.key, loads.returning(50*time.Millisecond, errDenied)); !errors.Is(err, errDenied) {
						t.Errorf("worker %d gets %v", i, err)
					}
				}
			})
		}
		workers.Wait()
	})
}

// The errors are quick, and the load after them needs most of a caller's time. The callers that have waited for long cannot finish it.
func TestFailingKeyIsLoadedByCallerWithEnoughTime(t *testing.T) {
	for _, hasDeadline := range []bool{true, false} {
		t.Run(fmt.Sprint("deadline=", hasDeadline), func(t *testing.T) {
			everywhere(t, nil, func(t *testing.T, s setUp) {
				loads := newRecorder()
				stream(100, func(elapsed time.Duration) bool { return elapsed < 10*time.Second && !s.isCached() }, func(i int) {
					ctx, cancel := withPatience(t.Context(), time.Second, hasDeadline)
					defer cancel()
					_, _ = s.at(i).GetOrLoad(ctx, s.key, func(ctx context.Context) (string, time.Duration, error) {
						if time.Since(loads.began) < 2*time.Second {
							return loads.returning(50*time.Millisecond, errDenied)(ctx)
						}
						return loads.returning(600*time.Millisecond, nil)(ctx)
					})
				})
				if n := len(loads.since(2 * time.Second)); !s.isCached() || n > 12 {
					t.Errorf("cached: %t, after %d functions since the outage, want 12 at most", s.isCached(), n)
				}
			})
		})
	}
}

// The callers of the bad key would take all permits twice over.
func TestBadKeyLeavesPermitsToOtherKeys(t *testing.T) {
	for name, bad := range map[string]error{"error": errDenied, "missing row": peercache.ErrNotFound} {
		for _, timeout := range []time.Duration{0, 2 * time.Second} {
			t.Run(fmt.Sprint(name, "/timeout ", timeout), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newProcesses(t, 2, nil, &peercache.Options{MaxLoads: 10})
					loads, others := newRecorder(), newRecorder()
					stream(120, lasting(4*time.Second), func(i int) {
						ctx, cancel := within(t, timeout)
						defer cancel()
						if i%3 > 0 {
							_, _ = s.at(i).GetOrLoad(ctx, s.key, loads.returning(500*time.Millisecond, bad))
							return
						}
						_ = others.record(func() error {
							_, err := s.at(i).GetOrLoad(ctx, fmt.Sprint(i), new(origin).returns("v", 20*time.Millisecond))
							return err
						})
					})
					if all := others.since(0); all.failed() > 0 || all.quantile(75) > 50*time.Millisecond {
						t.Errorf("%d requests for other keys have failed, and a quarter have taken %v, want none and 50 ms", all.failed(), all.quantile(75))
					}
					if n := loads.since(0).atOnce(); n < 16 {
						t.Errorf("%d functions of the bad key have run at once, want 8 in each process", n)
					}
				})
			})
		}
	}
}

// The callers of the key need four fifths of the permits. One other key has a miss, early on.
func TestUncachedKeyGetsAllPermitsBackAfterMissOfOtherKey(t *testing.T) {
	for _, limit := range []int{3, 4} {
		synctest.Test(t, func(t *testing.T) {
			c := peercache.New[string]("c", nil, &peercache.Options{MaxLoads: limit})
			requests := newRecorder()
			stream(8*limit, lasting(12*time.Second), func(i int) {
				if i == 20 {
					want(t, c, "other", new(origin).returns("v", 0), "v")
				}
				_ = requests.record(func() error {
					ownResult{value: "private", ttl: -1}.ask(t, c, "key")
					return nil
				})
			})
			if longest := requests.since(8 * time.Second).quantile(100); longest > time.Second {
				t.Errorf("MaxLoads %d: a caller has waited for %v, although no other key has needed a permit for seconds", limit, longest)
			}
		})
	}
}

// No further caller comes, so the key needs no permit for a shared load.
func TestFirstBurstLeavesOnlyOnePermitToOtherKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := peercache.New[string]("c", nil, &peercache.Options{MaxLoads: 4})
		loads := newRecorder()
		var callers sync.WaitGroup
		for range 12 {
			callers.Go(func() { _, _ = c.GetOrLoad(t.Context(), "key", loads.returning(100*time.Millisecond, errDenied)) })
		}
		time.Sleep(50 * time.Millisecond)
		want(t, c, "other", new(origin).returns("v", 0), "v")
		callers.Wait()
		if n := loads.since(0).atOnce(); n != 3 {
			t.Errorf("%d functions have run at once, want 3", n)
		}
	})
}

func TestFunctionsForOneCallerGoOnBesideFloodOfOtherKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := peercache.New[string]("c", nil, &peercache.Options{MaxLoads: 4})
		var callers sync.WaitGroup
		began := time.Now()
		for range 12 {
			callers.Go(func() {
				(ownResult{err: peercache.ErrNotFound}).ask(t, c, "missing")
				if time.Since(began) > 3*time.Second {
					t.Errorf("a caller has waited for %v", time.Since(began))
				}
			})
		}
		time.Sleep(250 * time.Millisecond)
		stream(300, lasting(4*time.Second), func(i int) {
			_, _ = c.GetOrLoad(t.Context(), fmt.Sprint(i), new(origin).returns("v", 20*time.Millisecond))
		})
		callers.Wait()
	})
}

func TestCallersOfMissingRowAreRefusedIfTheyGetNoPermit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := &peercache.Options{MaxLoads: 1, LoadTimeout: time.Second}
		c := cachetest.Caches[string](cachetest.NewCluster(t, 1), "c", nil, opts)[0]
		loads, requests := newRecorder(), newRecorder()
		var callers sync.WaitGroup
		for range 23 {
			callers.Go(func() {
				err := requests.record(func() error {
					_, err := c.GetOrLoad(t.Context(), "key", loads.returning(190*time.Millisecond, peercache.ErrNotFound))
					return err
				})
				if !errors.Is(err, peercache.ErrNotFound) && !errors.Is(err, peercache.ErrOverloaded) {
					t.Errorf("a caller gets %v", err)
				}
			})
		}
		time.Sleep(600 * time.Millisecond)
		if n := c.Stats().QueuedLoads; n != 19 {
			t.Errorf("%d loads are queued, want all but the 4 that have begun", n)
		}
		callers.Wait()
		ran, stats, longest := len(loads.since(0)), c.Stats(), requests.since(0).quantile(100)
		if int(stats.Overloads) != 23-ran || stats.QueuedLoads != 0 || longest > 2*time.Second {
			t.Errorf("%d functions have run within %v, with %d Overloads and %d queued loads", ran, longest, stats.Overloads, stats.QueuedLoads)
		}
	})
}

// The functions of pages take all permits of their depth, and wait for the missing row. So do callers outside of any function.
func TestNestedCallersOfMissingRowPassThoseThatWaitForPermit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := &peercache.Options{Limiter: peercache.NewLimiter(4)}
		pages, rows := peercache.New[string]("pages", nil, opts), peercache.New[string]("rows", nil, opts)
		missing := newRecorder().returning(10*time.Millisecond, peercache.ErrNotFound)
		began := time.Now()
		stream(1000, lasting(200*time.Millisecond), func(i int) {
			var err error
			if i%2 == 0 {
				_, err = rows.GetOrLoad(t.Context(), "row", missing)
			} else {
				_, err = pages.GetOrLoad(t.Context(), fmt.Sprint(i), func(ctx context.Context) (string, time.Duration, error) {
					v, err := rows.GetOrLoad(ctx, "row", missing)
					return v, 0, err
				})
			}
			if !errors.Is(err, peercache.ErrNotFound) {
				t.Errorf("caller %d gets %v", i, err)
			}
		})
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("200 queries of 10 ms have taken %v", took)
		}
	})
}

// The function that runs ignores its context, and the other permit is spared for other keys.
func TestCloseEndsCallersThatWaitToRunAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := peercache.New[string]("c", nil, &peercache.Options{MaxLoads: 2})
		var runs, closed atomic.Int32
		var callers sync.WaitGroup
		defer callers.Wait()
		for range 10 {
			callers.Go(func() {
				_, err := c.GetOrLoad(t.Context(), "key", func(ctx context.Context) (string, time.Duration, error) {
					if runs.Add(1) > 3 {
						return hangs(ctx)
					}
					return newRecorder().returning(100*time.Millisecond, peercache.ErrNotFound)(ctx)
				})
				if errors.Is(err, peercache.ErrClosed) {
					closed.Add(1)
				}
			})
		}
		time.Sleep(50 * time.Millisecond)
		want(t, c, "other", new(origin).returns("v", 0), "v")
		time.Sleep(time.Second)
		c.Close()
		synctest.Wait()
		if runs.Load() != 4 || closed.Load() != 6 {
			t.Errorf("%d functions have run, and %d callers have got ErrClosed, want 4 and 6", runs.Load(), closed.Load())
		}
	})
}
