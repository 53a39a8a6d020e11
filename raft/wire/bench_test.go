package wire

import (
	"bytes"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

// benchAppends is one turn's worth for one peer: 64 groups, one append of one 128-byte entry each.
func benchAppends() []Message {
	msgs := make([]Message, 64)
	for i := range msgs {
		msgs[i] = Message{
			Type: MsgAppend, Group: GroupID(i), From: 1, To: 2, Term: 9, LogTerm: 9, Index: 100000, Commit: 99990,
			Entries: []Entry{{Term: 9, Index: 100001, Kind: EntryData, Data: make([]byte, 128)}},
		}
	}
	return msgs
}

func benchHeartbeats() []Message {
	msgs := make([]Message, 1000)
	for i := range msgs {
		msgs[i] = Message{Type: MsgHeartbeat, Group: GroupID(i), From: 1, To: 2, Term: 9, Commit: 99990, Context: 77}
	}
	return msgs
}

func BenchmarkAppendMessages(b *testing.B) {
	for name, msgs := range map[string][]Message{"64appends": benchAppends(), "1000heartbeats": benchHeartbeats()} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			buf := AppendMessages(nil, msgs)
			b.SetBytes(int64(len(buf)))
			for b.Loop() {
				buf = AppendMessages(buf[:0], msgs)
			}
		})
	}
}

func BenchmarkReadMessages(b *testing.B) {
	for name, msgs := range map[string][]Message{"64appends": benchAppends(), "1000heartbeats": benchHeartbeats()} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			buf := AppendMessages(nil, msgs)
			b.SetBytes(int64(len(buf)))
			var dst []Message
			var err error
			for b.Loop() {
				dst, err = ReadMessages(NewReader(buf), dst)
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkLibraryMessages is the two benchmarks above with msgpack/v5 encoding the same structs.
// It checks no limits, so it is a lower bound for what internal/format/record would cost.
// DESIGN.md#dependencies has the figures.
func BenchmarkLibraryMessages(b *testing.B) {
	for name, msgs := range map[string][]Message{"64appends": benchAppends(), "1000heartbeats": benchHeartbeats()} {
		var buf bytes.Buffer
		e := msgpack.NewEncoder(&buf)
		e.UseArrayEncodedStructs(true)
		e.UseCompactInts(true)
		encode := func(b *testing.B) {
			buf.Reset()
			if err := e.Encode(msgs); err != nil {
				b.Fatal(err)
			}
		}
		encode(b)
		b.Run("append/"+name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				encode(b)
			}
		})
		b.Run("read/"+name, func(b *testing.B) {
			b.ReportAllocs()
			dst := make([]Message, len(msgs))
			for b.Loop() {
				clear(dst) // the log keeps the entries, so the library must not reuse them
				if err := msgpack.Unmarshal(buf.Bytes(), &dst); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// A batch without entries is read into the caller's slice without allocating; one with entries
// costs one allocation a message, the entries themselves.
func TestDecodeAllocations(t *testing.T) {
	for _, c := range []struct {
		name string
		msgs []Message
		want float64
	}{{"heartbeats", benchHeartbeats(), 0}, {"appends", benchAppends(), 64}} {
		buf := AppendMessages(nil, c.msgs)
		dst := make([]Message, 0, len(c.msgs))
		got := testing.AllocsPerRun(10, func() { dst, _ = ReadMessages(NewReader(buf), dst) })
		if got != c.want {
			t.Errorf("%s: %v allocations, want %v", c.name, got, c.want)
		}
		out := make([]byte, 0, len(buf))
		if got := testing.AllocsPerRun(10, func() { out = AppendMessages(out[:0], c.msgs) }); got != 0 {
			t.Errorf("%s: encoding allocates %v times", c.name, got)
		}
	}
}
