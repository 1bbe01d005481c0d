package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"
)

const recordsDir = "bin/tests/records"

// The results. The first three are also actions of events.
const (
	passed  = "pass"
	failed  = "fail"
	skipped = "skip"
	failing = "failing" // the test has reported an error, and has not ended yet
)

// entry is a line of a record: the result of a test, or of a suite's process.
type entry struct {
	Run    time.Time // when the run began
	Time   time.Time
	Suite  string
	Test   string `json:",omitempty"` // empty: the process
	Result string
	Wall   float64 // seconds
	CPU    float64 `json:",omitzero"`  // seconds, of a process and its descendants
	CostOf string  `json:",omitempty"` // the tier, if the process has passed all of the suite's tests in it

	// Lenient says that the test or a subtest was skipped while UNUM_TEST_REQUIRE was not set.
	Lenient bool `json:",omitzero"`
	// Events are kept if anything failed or was skipped. They continue those of the test's earlier entry, if that is failing.
	Events []event `json:",omitempty"`
}

func (e entry) isFailure() bool { return e.Result == failed || e.Result == failing }

// parseEntries skips the lines that a crash has torn. Their tests then have no result.
func parseEntries(data []byte) (entries []entry) {
	for line := range bytes.Lines(data) {
		var e entry
		if json.Unmarshal(line, &e) == nil {
			entries = append(entries, e)
		}
	}
	return entries
}

// record is a file of entries, which only grows.
type record struct {
	file   *os.File
	began  time.Time
	dirty  chan struct{} // asks for a sync
	synced chan error    // the outcome of all syncs, after dirty is closed

	mu      sync.Mutex
	results map[string]map[string]entry // by suite and test
	runs    map[int64]time.Duration     // how long each run has taken, by its beginning
}

// openRecord opens or creates a record. With os.O_TRUNC as the flag, it starts afresh.
func openRecord(path string, flag int) (*record, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND|flag, 0o644)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(file)
	if err == nil && len(data) > 0 && data[len(data)-1] != '\n' {
		_, err = file.WriteString("\n") // or the torn line would swallow the next
	}
	if err = errors.Join(err, syncDir(filepath.Dir(path))); err != nil {
		file.Close()
		return nil, err
	}
	rec := &record{file: file, began: time.Now(), dirty: make(chan struct{}, 1), synced: make(chan error),
		results: map[string]map[string]entry{}, runs: map[int64]time.Duration{}}
	for _, e := range parseEntries(data) {
		rec.apply(e)
	}
	// A sync can take seconds beside the labs. The reader of a test's output must not wait for it.
	go func() {
		var err error
		for range rec.dirty {
			err = errors.Join(err, file.Sync())
		}
		rec.synced <- err
	}()
	return rec, nil
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func (rec *record) close() error {
	close(rec.dirty)
	return errors.Join(<-rec.synced, rec.file.Close())
}

func (rec *record) apply(e entry) {
	rec.runs[e.Run.UnixNano()] = e.Time.Sub(e.Run)
	if rec.results[e.Suite] == nil {
		rec.results[e.Suite] = map[string]entry{}
	}
	switch earlier := rec.results[e.Suite][e.Test]; earlier.Result {
	case failed: // a process that runs the suite's other tests does not make up for it
		return
	case failing:
		e.Events = append(earlier.Events, e.Events...)
	}
	rec.results[e.Suite][e.Test] = e
}

// add appends an entry. It survives this process at once, and a power loss as soon as the disk allows.
func (rec *record) add(e entry) error {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	e.Run, e.Time = rec.began, time.Now()
	line, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if _, err := rec.file.Write(append(line, '\n')); err != nil {
		return err
	}
	rec.apply(e)
	select {
	case rec.dirty <- struct{}{}:
	default:
	}
	return nil
}

// result returns a test's entry, and whether it spares this run the test. No suite may be running.
func (rec *record) result(suite, test string) (entry, bool) {
	e, found := rec.results[suite][test]
	return e, found && (e.isFailure() || !e.Lenient || !skipsForbidden())
}

func skipsForbidden() bool { return os.Getenv("UNUM_TEST_REQUIRE") != "" }

// summarize describes the record as a whole, given all suites of its tier.
func (rec *record) summarize(suites []*suite) string {
	var tests, done, failures, broken int
	for _, u := range suites {
		before := failures
		for _, name := range u.names {
			tests++
			if e, ok := rec.result(u.name, name); ok {
				done++
				if e.isFailure() {
					failures++
				}
			}
		}
		if failures == before && rec.results[u.name][""].isFailure() {
			broken++
		}
	}
	var total time.Duration
	for _, took := range rec.runs {
		total += took
	}
	verdict := "has passed"
	if failures+broken > 0 {
		verdict = "has FAILED"
	} else if done < tests {
		verdict = "is incomplete"
	}
	return fmt.Sprintf("The full tier %s: %d of %d tests have a result, with %d failures. Runs: %d, which took %v without compilation.\n",
		verdict, done, tests, failures+broken, len(rec.runs), total.Round(time.Second))
}
