package judge

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// Name identifies a judge, which is one check of what the clients saw during a chaos run. The name
// states the property that the judge demands.
type Name string

// These are the judges. NothingRefused does not forbid refusals: it demands that a refused write is
// never applied. RealLoad demands that the run gave the other judges something to check.
const (
	Linearizable   Name = "keyspaces are linearizable"
	Watches        Name = "watches miss nothing"
	KVLinearizable Name = "kv is linearizable"
	Fresh          Name = "no stale answer"
	NothingLost    Name = "nothing acknowledged lost"
	NothingRefused Name = "nothing refused applied"
	AppliedOnce    Name = "no write applied twice"
	SurvivesLeader Name = "no surviving node fails a write"
	Leases         Name = "no lease ended early"
	Locks          Name = "one holder of a lock"
	Rights         Name = "logins give only their rights"
	Epoch          Name = "the epoch never falls"
	Hashes         Name = "replicas have one hash"
	RealLoad       Name = "the load was real"
)

// Violation is one thing that a judge rejected, or could not decide.
type Violation struct {
	Judge Name
	At    time.Time // when it was found; a recorded history is judged only after it has ended
	Text  string
	Files []string // the paths of the files with the evidence
}

// String returns the violation as one line.
func (v Violation) String() string {
	if len(v.Files) == 0 {
		return fmt.Sprintf("%s: %s", v.Judge, v.Text)
	}
	return fmt.Sprintf("%s: %s (see %s)", v.Judge, v.Text, strings.Join(v.Files, ", "))
}

// Result is what one judge has found in a run.
type Result struct {
	Judge      Name
	Checked    int // how many things were checked: operations, events, keys or leases
	Rejected   int
	Violations []Violation // the first keptViolations of the rejections
}

// OK reports whether the judge rejected nothing. That is also true if it checked nothing, but the
// judge RealLoad fails such a run.
func (r Result) OK() bool { return r.Rejected == 0 }

// keptViolations is how many violations of one judge are kept with their evidence files. Further
// ones are only counted, because one bug tends to be found many times.
const keptViolations = 5

// Board collects what the judges find. It is safe for concurrent use.
type Board struct {
	dir    string
	failed chan struct{}

	mu struct {
		sync.Mutex
		results    []*Result
		violations []Violation
	}
}

// NewBoard returns a board that writes evidence into dir, which it makes at the first violation.
func NewBoard(dir string) *Board { return &Board{dir: dir, failed: make(chan struct{})} }

// Failed returns a channel that is closed at the first violation.
func (b *Board) Failed() <-chan struct{} { return b.failed }

// Violations returns the kept violations in the order in which they were found.
func (b *Board) Violations() []Violation {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.mu.violations)
}

// Results returns the result of each judge that has counted or rejected something, sorted by name.
func (b *Board) Results() (list []Result) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, result := range b.mu.results {
		list = append(list, *result)
	}
	slices.SortFunc(list, func(a, b Result) int {
		return strings.Compare(string(a.Judge), string(b.Judge))
	})
	return list
}

// Count records that a judge has checked n more things.
func (b *Board) Count(judge Name, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.resultOf(judge).Checked += n
}

// Reject records a violation that needs no evidence beyond its text.
func (b *Board) Reject(judge Name, format string, args ...any) {
	b.reject(judge, fmt.Sprintf(format, args...))
}

// evidenceFile describes a file of evidence that is yet to be written. suffix ends the file's name,
// and write creates the file at path.
type evidenceFile struct {
	suffix string
	write  func(path string) error
}

func asJSON(v any) evidenceFile {
	return evidenceFile{".json", func(path string) error {
		data, err := json.MarshalIndent(v, "", " ")
		if err != nil {
			return err
		}
		return os.WriteFile(path, data, 0o644)
	}}
}

// reject records a violation. It writes the evidence before it announces the violation, because the
// run may end immediately afterwards.
func (b *Board) reject(judge Name, text string, evidence ...evidenceFile) {
	b.mu.Lock()
	defer b.mu.Unlock()
	result := b.resultOf(judge)
	result.Rejected++
	if result.Rejected > keptViolations {
		return
	}

	violation := Violation{Judge: judge, At: time.Now(), Text: text}
	for _, e := range evidence {
		name := fmt.Sprintf("%s-%d%s", strings.ReplaceAll(string(judge), " ", "-"), result.Rejected, e.suffix)
		path := filepath.Join(b.dir, name)
		err := os.MkdirAll(b.dir, 0o755)
		if err == nil {
			err = catchPanic(func() error { return e.write(path) })
		}
		if err != nil {
			violation.Text += fmt.Sprintf("; %s is not written: %v", path, err)
			continue
		}
		violation.Files = append(violation.Files, path)
	}

	result.Violations = append(result.Violations, violation)
	b.mu.violations = append(b.mu.violations, violation)
	if len(b.mu.violations) == 1 {
		close(b.failed)
	}
}

// resultOf returns the judge's result, which it adds if there is none. The caller holds b.mu.
func (b *Board) resultOf(judge Name) *Result {
	for _, result := range b.mu.results {
		if result.Judge == judge {
			return result
		}
	}
	result := &Result{Judge: judge}
	b.mu.results = append(b.mu.results, result)
	return result
}

// catchPanic calls f, and turns a panic into an error. The checkers that this package imports from
// other projects panic on some histories that no correct store can cause.
func catchPanic(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return f()
}
