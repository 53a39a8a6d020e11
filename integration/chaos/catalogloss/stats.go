package main

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"text/tabwriter"
	"time"
)

// maxFailures bounds the failures in the result. One cause tends to strike all keyspaces.
const maxFailures = 20

// failurePolicy says whether requests may fail in a phase.
type failurePolicy int

const (
	someMayFail failurePolicy = iota
	noneMayFail
)

// longest is the greatest of some durations, and whose it was.
type longest struct {
	time.Duration
	of string
}

func (l *longest) observe(d time.Duration, of string) {
	if d > l.Duration {
		*l = longest{d, of}
	}
}

// phase has the statistics of one part of the run. They count a keyspace only while a majority of
// its voters runs.
type phase struct {
	name             string
	failurePolicy    failurePolicy
	began            time.Time
	requests, failed int
	firstFailure     error
	// gap is how long a client has waited for a turn to succeed, or for an event.
	gap, unready longest
	// age is that of the oldest acknowledged write that the bucket lacks. lag is the part of it
	// since the majority last returned.
	age, lag longest
}

// stats collects the phases and the failures. It is safe for concurrent use.
type stats struct {
	mu       sync.Mutex
	phases   []*phase
	failures []error
}

func logf(format string, args ...any) {
	fmt.Printf("%s  %s\n", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

func (f *stats) begin(name string, d failurePolicy) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.phases = append(f.phases, &phase{name: name, failurePolicy: d, began: time.Now()})
	logf("%s", name)
}

// update changes the present phase. Before the first, it does nothing.
func (f *stats) update(change func(*phase)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.phases) > 0 {
		change(f.phases[len(f.phases)-1])
	}
}

// fail makes err a failure of the run, unless it is nil.
func (f *stats) fail(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil && len(f.failures) < maxFailures {
		f.failures = append(f.failures, err)
		logf("FAULT: %v", err)
	}
}

func (f *stats) print(w io.Writer) {
	f.mu.Lock()
	defer f.mu.Unlock()
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nphase\tlength\trequests\tfailed\tlongest gap\tunready\tbackup behind\twith time without majority")
	for i, p := range f.phases {
		end := time.Now()
		if i+1 < len(f.phases) {
			end = f.phases[i+1].began
		}
		fmt.Fprintf(table, "%s\t%.0f s\t%d\t%d\t%.1f s\t%.1f s\t%.1f s\t%.1f s\n",
			p.name, end.Sub(p.began).Seconds(), p.requests, p.failed,
			p.gap.Seconds(), p.unready.Seconds(), p.lag.Seconds(), p.age.Seconds())
	}

	_ = table.Flush() // the result does not depend on it
	for _, p := range f.phases {
		if p.failed > 0 {
			fmt.Fprintf(w, "%s: the first failure: %v\n", p.name, p.firstFailure)
		}
	}
}

// result joins the failures and the bounds that were missed.
func (f *stats) result(o options) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := errors.Join(f.failures...)
	for _, p := range f.phases {
		bound := func(l longest, limit time.Duration, what string) {
			if l.Duration > limit {
				err = errors.Join(err, fmt.Errorf("%s: %s %s %.1f s, which is above %v",
					p.name, l.of, what, l.Seconds(), limit))
			}
		}
		bound(p.gap, o.gap, "did not work for")
		bound(p.unready, o.gap, "was unready for")
		bound(p.lag, o.lag, "was behind in the backup by")
		if p.requests == p.failed || p.failurePolicy == noneMayFail && p.failed > 0 {
			err = errors.Join(err, fmt.Errorf("%s: %d of %d requests failed", p.name, p.failed, p.requests))
		}
	}
	return err
}
