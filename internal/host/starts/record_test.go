package starts

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"flotilla/raft/wire"
)

func at(n wire.Incarnation, boot, commits uint64) wire.Start {
	return wire.Start{Generation: 7, Incarnation: n, Boot: boot, Commits: commits}
}

// twoStarts is a directory whose first start ended at commit 10 and whose second has reached 20.
func twoStarts() *Record {
	r := &Record{}
	r.Begin(at(1, 100, 1))
	r.Begin(at(2, 200, 10))
	r.Reached(20)
	return r
}

func TestCheck(t *testing.T) {
	for name, c := range map[string]struct {
		seen wire.Start
		want error
	}{
		"never seen":                    {wire.Start{}, nil},
		"seen without a record":         {at(0, 0, 0), nil},
		"another directory":             {wire.Start{Generation: 8, Incarnation: 9, Commits: 99}, nil},
		"the end of an earlier start":   {at(1, 100, 10), nil},
		"this process":                  {at(2, 200, 20), nil},
		"a later start":                 {at(3, 300, 0), ErrReverted},
		"a copy that started as often":  {at(2, 201, 0), ErrReverted},
		"a copy that started less":      {at(1, 101, 0), ErrReverted},
		"an image of a running process": {at(1, 100, 11), ErrReverted},
		"reverted with its memory":      {at(2, 200, 21), ErrReverted},
	} {
		r := twoStarts()
		if err := r.Check(2, c.seen); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
		if err := r.Check(3, wire.Start{}); !errors.Is(err, c.want) {
			t.Errorf("%s, then a peer without evidence: %v, want %v", name, err, c.want)
		}
	}
}

func TestBegin(t *testing.T) {
	for name, c := range map[string]struct {
		now  wire.Start
		want error
	}{
		"the next start":            {at(3, 1, 20), nil},
		"starts without the record": {at(6, 1, 50), nil},
		"rejoined":                  {wire.Start{Generation: 8, Incarnation: 1}, nil},
		"an older catalog":          {at(2, 1, 20), ErrReverted},
		"an older log":              {at(3, 1, 19), ErrReverted},
	} {
		r := twoStarts()
		r.Begin(c.now)
		if !errors.Is(r.Err(), c.want) {
			t.Errorf("%s: %v, want %v", name, r.Err(), c.want)
		}
	}
}

func TestForgottenStarts(t *testing.T) {
	r := twoStarts()
	for n := range wire.Incarnation(2 * maxOwn) {
		r.Begin(at(3+n, 1, 20))
	}
	if err := r.Check(2, at(1, 100, 10)); err != nil || len(r.own) != maxOwn {
		t.Errorf("a peer that was away for long: %v, with %d starts kept", err, len(r.own))
	}
	if r.Check(2, at(2, 200, 21)) == nil {
		t.Error("starting often hides a lost commit")
	}
}

func TestRecordedStartsOnlyIncrease(t *testing.T) {
	var r Record
	for _, s := range []wire.Start{
		at(2, 200, 5), at(2, 200, 9), at(2, 200, 0), at(1, 100, 50), at(2, 201, 50), at(0, 0, 0),
	} {
		r.Note(2, s)
	}
	if got := r.Seen(2); got != at(2, 200, 9) {
		t.Errorf("seen at %+v", got)
	}
}

// TestFormat1 holds the stored bytes in place.
func TestFormat1(t *testing.T) {
	r := twoStarts()
	r.Note(2, at(3, 4, 5))
	r.Revert("x")
	stored := withChecksum(
		[]byte("\x94\x01\xa1x\x92\x94\x07\x01\x64\x0a\x94\x07\x02\xcc\xc8\x14\x91\x92\x02\x94\x07\x03\x04\x05"),
	)
	back, err := Decode(stored)
	if err != nil || !bytes.Equal(r.Encode(), stored) || !bytes.Equal(back.Encode(), stored) {
		t.Errorf("wrote %x, want %x; read %+v, %v", r.Encode(), stored, back, err)
	}
	if _, err := Decode(withChecksum([]byte("\x91\x02"))); err == nil || errors.Is(err, ErrDamaged) {
		t.Errorf("a later format: %v", err)
	}
}

func withChecksum(body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli))), body...)
}

func FuzzDecode(f *testing.F) {
	f.Add(twoStarts().Encode()[crc32.Size:])
	f.Fuzz(func(t *testing.T, body []byte) {
		r, err := Decode(withChecksum(body))
		if err != nil {
			return
		}
		r.Begin(at(9, 9, 9))
		if again, err := Decode(r.Encode()); err != nil || again.Own() != at(9, 9, 9) {
			t.Fatalf("read back %+v, %v", again, err)
		}
	})
}

// TestFileOutlivesAKill: recorded starts and the reverted flag reach the disk without a call of
// Save, and damage is reported.
func TestFileOutlivesAKill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var problems error
		cfg := Config{
			Dir:        t.TempDir(),
			Generation: 7,
			Commits:    func() uint64 { return 3 },
			Trouble:    func(err error) { problems = err },
		}
		open := func() *File {
			cfg.Incarnation++
			f, err := Open(cfg)
			if err != nil {
				t.Fatal(err)
			}
			return f
		}
		f := open()
		go f.Run(t.Context())
		f.Note(2, at(1, 1, 0))
		f.Revert("evidence")
		synctest.Wait()
		f.Note(2, at(1, 1, 8))
		synctest.Sleep(saveInterval)
		if next := open(); next.Seen(2) != at(1, 1, 8) || next.Err() == nil || problems != nil {
			t.Errorf("seen %+v, result %v, problem %v", next.Seen(2), next.Err(), problems)
		}

		if err := os.Truncate(filepath.Join(cfg.Dir, FileName), 9); err != nil {
			t.Fatal(err)
		}
		open()
		if !errors.Is(problems, ErrDamaged) {
			t.Errorf("a file that was cut off: %v", problems)
		}
	})
}
