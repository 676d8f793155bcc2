package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"time"
)

// An entry is one line of the journal: a run of one test, with or without a mutant.
type entry struct {
	Test    string // its file, a digest of that, and its name
	Mutant  string `json:",omitempty"` // its key
	Outcome outcome
	CPU     time.Duration
	Took    time.Duration

	// These are set for a run without a mutant.
	Digest  string `json:",omitempty"` // of the instrumented package
	Reached []int  `json:",omitempty"` // the indexes of the mutants that would have changed a condition or dropped a call
}

type outcome string

const (
	passed   outcome = "passed"
	failed   outcome = "failed"
	timedOut outcome = "timed out"
)

// A journal has the results of this run and of earlier ones.
type journal struct {
	path     string
	baseline map[[2]string]entry        // by digest and test
	passed   map[string]map[string]bool // the tests, by the key of a mutant
	killed   map[string]bool            // by the key of a mutant
}

func readJournal(path string) (*journal, error) {
	j := &journal{path, make(map[[2]string]entry), make(map[string]map[string]bool), make(map[string]bool)}
	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range bytes.Lines(content) {
		if e := (entry{}); json.Unmarshal(line, &e) == nil { // a line that was cut short costs one run of a test
			j.note(e)
		}
	}
	return j, nil
}

func (j *journal) isAlive(m mutant) bool { return !j.killed[m.key] }

// add appends an entry to the file.
func (j *journal) add(e entry) error {
	j.note(e)
	f, err := os.OpenFile(j.path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	return errors.Join(json.NewEncoder(f).Encode(e), f.Close())
}

func (j *journal) note(e entry) {
	switch {
	case e.Mutant == "":
		j.baseline[[2]string{e.Digest, e.Test}] = e
	case e.Outcome != passed:
		j.killed[e.Mutant] = true
	case j.passed[e.Mutant] == nil:
		j.passed[e.Mutant] = map[string]bool{e.Test: true}
	default:
		j.passed[e.Mutant][e.Test] = true
	}
}
