package machinetest

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// cells is the machine that the suite is tested with. It has 256 numbers: a command's first byte
// picks one, and its second byte is the new value, where zero means none. With a disk, state and
// index are stored at every Apply. Each fault is a bug that a real machine may have.
type cells struct {
	fault string
	set   map[byte]byte
	at    wire.Index
	disk  *disk
	lock  sync.Mutex // only faulty machines take it
}

// disk is what is durable of a machine.
type disk struct {
	set map[byte]byte
	at  wire.Index
}

func (c *cells) Apply(batch []multiraft.Command) ([][]byte, error) {
	c.lock.Lock()
	defer c.lock.Unlock()
	results := make([][]byte, len(batch))
	for i, cmd := range batch {
		if c.fault == "skips seen indexes" && i > 0 && batch[i-1].Index == cmd.Index ||
			c.fault == "keyed by index" && i+1 < len(batch) && batch[i+1].Index == cmd.Index {
			continue
		}

		k, v := cmd.Data[0], cmd.Data[1]
		if c.fault == "changes the command" {
			cmd.Data[1] = 0
		}

		results[i] = []byte{c.set[k]}
		if c.fault == "results of the batch" {
			results[i] = []byte{byte(i)}
		}

		c.set[k] = v
		if v == 0 {
			delete(c.set, k)
		}
		if c.fault == "durable in part" && i == len(batch)/2 {
			c.save(batch[len(batch)-1].Index)
		}
	}

	c.at = batch[len(batch)-1].Index
	if c.fault == "no results" { // which is allowed
		results = nil
	}
	if c.fault == "drops a result" {
		results = results[1:]
	}
	if c.fault != "durable in part" {
		c.save(batch[len(batch)-1].Index)
	}
	if c.fault == "index apart" && c.disk != nil {
		c.disk.at = batch[0].Index
	}
	return results, nil
}

func (c *cells) save(at wire.Index) {
	if c.disk != nil && c.fault != "never durable" && !strings.HasPrefix(c.fault, "durable when") {
		*c.disk = disk{set: maps.Clone(c.set), at: at}
	}
}

func (c *cells) Query(request []byte) ([]byte, error) {
	if c.fault == "query writes" {
		c.set[request[0]]++
	}
	return []byte{c.set[request[0]]}, nil
}

func (c *cells) Applied() wire.Index { return c.disk.at }

func (c *cells) StateSize() int64 {
	if c.fault == "size of this run" && c.at == 0 {
		return 0
	}
	return 2 * int64(len(c.set))
}

type frozenCells struct {
	c   *cells
	set map[byte]byte
}

func (c *cells) Freeze() (multiraft.Frozen, error) {
	if c.fault == "not frozen" {
		return &frozenCells{c, c.set}, nil
	}
	return &frozenCells{c, maps.Clone(c.set)}, nil
}

func (c *cells) FreezeToCompare() (multiraft.Frozen, string, error) {
	if c.fault == "compares what is not frozen" {
		return &frozenCells{c, c.set}, "cells", nil
	}
	return &frozenCells{c, maps.Clone(c.set)}, "cells", nil
}

func (f *frozenCells) Close() error {
	if f.c.fault == "durable when closed" {
		*f.c.disk = disk{set: maps.Clone(f.set), at: f.c.at}
	}
	return nil
}

func (f *frozenCells) WriteTo(w io.Writer) (int64, error) {
	if f.c.fault == "apply waits" {
		f.c.lock.Lock()
		defer f.c.lock.Unlock()
	}

	if f.c.fault == "durable when written" {
		*f.c.disk = disk{set: maps.Clone(f.set), at: f.c.at}
	}

	keys := slices.Sorted(maps.Keys(f.set))
	if f.c.fault == "unordered" {
		rand.Shuffle(len(keys), func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	}

	var b []byte
	if f.c.fault != "no end" {
		b = binary.BigEndian.AppendUint16(b, uint16(len(keys)))
	}

	for _, k := range keys {
		b = append(b, k, f.set[k])
	}
	n, err := w.Write(b[:len(b)/2])
	if err == nil {
		var m int
		m, err = w.Write(b[len(b)/2:])
		n += m
	}
	if f.c.fault == "counts wrongly" {
		n++
	}
	if f.c.fault == "hides errors" {
		err = nil
	}
	return int64(n), err
}

func (c *cells) Restore(at wire.Index, state io.Reader) error {
	next := map[byte]byte{}
	if c.fault == "merges" {
		next = maps.Clone(c.set)
	}
	if c.fault == "restores in place" {
		clear(c.set)
		next = c.set
	}

	if err := c.read(next, bufio.NewReader(state)); err != nil {
		return err
	}
	if c.fault == "forgets on restore" {
		maps.DeleteFunc(next, func(k, _ byte) bool { return k >= 250 })
	}

	c.set, c.at = next, at
	if c.fault != "restored without a trace" {
		c.save(at)
	}
	return nil
}

func (c *cells) read(into map[byte]byte, r *bufio.Reader) error {
	var head [2]byte
	if c.fault != "no end" {
		if _, err := io.ReadFull(r, head[:]); err != nil {
			return fmt.Errorf("head: %w", err)
		}
	}

	last := -1
	for n := int(binary.BigEndian.Uint16(head[:])); n > 0 || c.fault == "no end"; n-- {
		var pair [2]byte
		if m, err := io.ReadFull(r, pair[:]); c.fault == "no end" && m == 0 && errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return fmt.Errorf("pair: %w", err)
		}
		if k := int(pair[0]); k <= last || pair[1] == 0 {
			if c.fault == "panics" {
				panic("keys out of order")
			}
			return errors.New("pair out of order, or of nothing")
		}
		last = int(pair[0])
		into[pair[0]] = pair[1]
	}

	if c.fault == "stops early" {
		return nil
	}
	if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
		return fmt.Errorf("after the last pair: %w", errors.Join(err, errors.New("it goes on")))
	}
	return nil
}

func harness(fault string) Harness {
	h := Harness{
		New: func(testing.TB) multiraft.Snapshotter {
			return &cells{fault: fault, set: map[byte]byte{}, disk: &disk{set: map[byte]byte{}}}
		},
		Command: func(rng *rand.Rand) []byte { return []byte{byte(rng.IntN(256)), byte(rng.IntN(3))} },
		Query:   func(rng *rand.Rand) []byte { return []byte{byte(rng.IntN(256))} },
		Crash: func(_ testing.TB, m multiraft.Snapshotter) (multiraft.Snapshotter, wire.Index) {
			was := *m.(*cells).disk
			return &cells{fault: fault, set: maps.Clone(was.set), disk: &was}, was.at
		},
	}
	h.Reopen = h.Crash
	return h
}

func TestRightMachine(t *testing.T) { Run(t, harness("")) }

func TestMachineWithoutResults(t *testing.T) { Run(t, harness("no results")) }

// TestFaultyMachines: each fault is found by the requirement that it violates.
func TestFaultyMachines(t *testing.T) {
	for fault, by := range map[string]string{
		"results of the batch":        "same log, same state",
		"drops a result":              "same log, same state",
		"unordered":                   "same log, same state",
		"counts wrongly":              "same log, same state",
		"changes the command":         "same log, same state",
		"skips seen indexes":          "commands share an index",
		"keyed by index":              "commands share an index",
		"query writes":                "queries change nothing",
		"not frozen":                  "frozen state stays",
		"compares what is not frozen": "correct replicas compare equal",
		"merges":                      "restored goes on alike",
		"forgets on restore":          "restored goes on alike",
		"restores in place":           "restore is all or nothing",
		"stops early":                 "restore is all or nothing",
		"no end":                      "restore is all or nothing",
		"hides errors":                "errors of the writer",
		"panics":                      "damage does not panic",
		"never durable":               "reopened where it was",
		"restored without a trace":    "reopened where it was",
		"durable in part":             "crash leaves a state that was",
		"durable when written":        "does without copies",
		"durable when closed":         "does without copies",
		"size of this run":            "does without copies",
		"index apart":                 "crash leaves a state that was",
	} {
		t.Run(fault, func(t *testing.T) {
			h := harness(fault)
			for i, c := range checks() {
				if c.name == by {
					if err := fails(func() { c.run(h.checkRun(panicking{t}, i)) }); err == nil {
						t.Errorf("%q does not find it", by)
					} else {
						t.Log(err)
					}
				}
			}
		})
	}
}

// A machine that stops after its last record works on a healthy node, so it is told what it risks.
func TestAdviceOnStoppingEarly(t *testing.T) {
	h := harness("stops early")
	err := fails(func() { checkRestoreIsAtomic(h.checkRun(panicking{t}, 0)) })
	if err == nil || !strings.Contains(err.Error(), "A node accepts") {
		t.Errorf("got %v", err)
	}
}

// A machine that reads to the end, but cannot tell where that is, is told what it lacks.
func TestAdviceOnTheEndMarker(t *testing.T) {
	h := harness("no end")
	err := fails(func() { checkRestoreIsAtomic(h.checkRun(panicking{t}, 0)) })
	if err == nil || !strings.Contains(err.Error(), markTheEnd) {
		t.Errorf("got %v", err)
	}
}

// panicking ends a check without failing the test.
type panicking struct{ testing.TB }

func (panicking) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// fails turns a panic into an error.
func fails(run func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	run()
	return nil
}

// TestApplyThatWaits: the suite gives up on a machine that blocks while its state is being written.
func TestApplyThatWaits(t *testing.T) {
	h := harness("apply waits")
	s := h.checkRun(t, 0)
	m := h.New(t)
	f, err := m.Freeze()
	if err != nil {
		t.Fatal(err)
	}

	g := &gate{Writer: &bytes.Buffer{}, begun: make(chan struct{}), resume: make(chan struct{})}
	written := make(chan error, 1)
	go func() { written <- write(f, g) }()
	<-g.begun
	if err := applyMeanwhile(m, s, 50*time.Millisecond); err == nil {
		t.Error("nobody waited")
	}

	close(g.resume)
	if err := <-written; err != nil {
		t.Error(err)
	}
}
