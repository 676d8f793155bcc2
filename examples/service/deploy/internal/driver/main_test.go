package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// A fakeService stands for all pods, and has one key. Each PUT raises the key's version.
type fakeService struct {
	failsAt  int                                        // the version whose Remove fails
	answer   func(version int, since time.Duration) int // what a GET gets, some time after the last PUT
	version  int
	writeEnd time.Time
}

func (s *fakeService) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	if r.Method == http.MethodGet {
		fmt.Fprintf(w, `{"name": "%d"}`, s.answer(s.version, time.Since(s.writeEnd)))
		return w.Result(), nil
	}
	s.version++
	s.writeEnd = time.Now()
	if s.version == s.failsAt {
		w.WriteHeader(http.StatusAccepted)
	}
	return w.Result(), nil
}

// In each case, the driver writes three versions. For a while after the third write, the service answers with the version "served".
func TestDriverCountsVersionsBeforeTheLastConfirmedAsOld(t *testing.T) {
	for name, tt := range map[string]struct {
		failsAt     int
		from, until time.Duration // after the write of version 3
		served      int           // in that time
		isOld       bool
	}{
		"always the new version":                    {until: time.Hour, served: 3},
		"old right after the write":                 {until: time.Millisecond, served: 2, isOld: true},
		"old for a while between the writes":        {from: writeInterval / 2, until: writeInterval * 9 / 10, served: 2, isOld: true},
		"old just before the next write":            {from: writeInterval * 9 / 10, until: time.Hour, served: 2, isOld: true},
		"a failed Remove leaves its old version":    {failsAt: 3, until: time.Hour, served: 2},
		"a removed version follows a failed Remove": {failsAt: 3, until: time.Hour, served: 1, isOld: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				service := &fakeService{failsAt: tt.failsAt, answer: func(version int, since time.Duration) int {
					if version == 3 && since >= tt.from && since < tt.until {
						return tt.served
					}
					return version
				}}
				d := &driver{client: &http.Client{Transport: service}, counts: make(map[string]int)}
				d.service.Store("http://users.test")
				d.keepChanging("key", 3)
				if got := d.counted("Old"); (got > 0) != tt.isOld {
					t.Errorf("%d old values, want some: %t", got, tt.isOld)
				}
			})
		})
	}
}
