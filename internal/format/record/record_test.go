package record

import (
	"bytes"
	"errors"
	"math"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/raft/wire"
)

var codec = Codec{Limits: Limits{"three": 3}}

type Embedded struct{ Small uint8 }

// everything has a field of each kind and with each tag.
type everything struct {
	Embedded
	Flag    bool
	Signed  int64 `max:"any"`
	Term    wire.Term
	Text    string `max:"three"`
	Bytes   []byte
	Hash    [2]byte
	Pair    [2]uint16
	Set     []wire.NodeID
	List    []wire.NodeID `max:"three"`
	Members wire.Membership
	Blobs   []string `binary:"three"`
	Ignored string   `record:"-"`
	Later   string   `record:",optional"`
	Latest  grown    `record:",optional"`
}

type grown struct {
	A uint64
	B []uint64 `record:",optional"`
	C bool     `record:",optional"`
}

func someValues() map[string]everything {
	return map[string]everything{
		"\x9c\x00\xc2\x00\x00\xa0\xc0\xc4\x02\x00\x00\x92\x00\x00\x90\x90\x95\x00\x90\x90\x90\x90\x90": {},
		"\x9e\xcc\xff\xc3\xcf\xff\xff\xff\xff\xff\xff\xff\xfe\xcd\x01\x2c\xa3abc\xc4\x00\xc4\x02\x01\x02\x92\x03\x04\x92\x01\x02\x92\x02\x01" +
			"\x95\x07\x91\x01\x90\x90\x90\x91\xc4\x01x\xa0\x93\x00\x90\xc3": {
			Embedded{math.MaxUint8},
			true, -2, 300, "abc",
			[]byte{},
			[2]byte{1, 2},
			[2]uint16{3, 4},
			[]wire.NodeID{1, 2},
			[]wire.NodeID{2, 1},
			wire.Membership{Index: 7, Voters: []wire.NodeID{1}},
			[]string{"x"},
			"", "",
			grown{C: true},
		},
	}
}

func TestEveryKindHasTheBytesOfPackageWire(t *testing.T) {
	for stored, want := range someValues() {
		if got := codec.Marshal(&want); string(got) != stored {
			t.Errorf("written as % x, want % x", got, stored)
		}
		var got everything
		err := codec.Unmarshal([]byte(stored), &got)
		if diff := cmp.Diff(want, got); err != nil || diff != "" {
			t.Errorf("%v\n%s", err, diff)
		}
		for n := range len(stored) {
			if err := codec.Unmarshal([]byte(stored[:n]), new(everything)); !errors.Is(err, wire.ErrShort) {
				t.Errorf("%d of %d bytes: %v", n, len(stored), err)
			}
		}
	}
}

func TestOptionalFieldsAreLeftOutAtTheEnd(t *testing.T) {
	for stored, want := range map[string]grown{
		"\x92\x09\x01": {A: 1}, "\x93\x09\x00\x91\x02": {B: []uint64{2}}, "\x94\x09\x00\x90\xc3": {C: true},
	} {
		var got grown
		if err := codec.Unmarshal([]byte(stored), &got, 9); err != nil || !cmp.Equal(got, want) {
			t.Errorf("% x is read as %+v, %v", stored, got, err)
		}
		if got := codec.Marshal(&want, 9); string(got) != stored {
			t.Errorf("%+v is written as % x", want, got)
		}
		if err := codec.Unmarshal([]byte(stored), new(grown), 8); !errors.Is(err, wire.ErrInvalid) {
			t.Errorf("% x with another head: %v", stored, err)
		}
	}

	// With 16 elements the header has three bytes, and with 14 only one.
	got := codec.Append([]byte{7}, &grown{}, make([]uint64, 13)...)
	if !bytes.Equal(got, append([]byte{7, 0x9e}, make([]byte, 14)...)) {
		t.Errorf("written as % x", got)
	}
}

func TestOnlyCutShortens(t *testing.T) {
	got := codec.Marshal(&struct {
		Text  string   `cut:"three"`
		List  []uint16 `cut:"three"`
		Whole string   `max:"three"`
	}{"abcd", []uint16{1, 2, 3, 400}, "abcd"})
	if string(got) != "\x93\xa3abc\x93\x01\x02\x03\xa4abcd" {
		t.Errorf("written as % x", got)
	}
}

func TestBadValuesAreRefusedWithTheirReason(t *testing.T) {
	type text struct {
		V string `max:"three"`
	}
	type blobs struct {
		V []string `binary:"three"`
	}
	const huge = "\xcf\x80\x00\x00\x00\x00\x00\x00\x00"
	for name, c := range map[string]struct {
		in   string
		into any
		want error
	}{
		"too large for its type":   {"\xcd\x01\x00", new(uint8), wire.ErrLimit},
		"too large to be signed":   {huge, new(int64), wire.ErrLimit},
		"too large for an index":   {huge, new(wire.Index), wire.ErrLimit},
		"negative":                 {"\xff", new(int64), wire.ErrKind},
		"nil for a number":         {"\xc0", new(uint64), wire.ErrKind},
		"map for a struct":         {"\x81\xa1A\x01", new(grown), wire.ErrKind},
		"long text":                {"\x91\xa4abcd", new(text), wire.ErrLimit},
		"long list":                {"\x92\x01\x02", AtMost(1, new([]uint64)), wire.ErrLimit},
		"count without elements":   {"\xdd\x00\xff\xff\xff", new([]uint64), wire.ErrShort},
		"length without bytes":     {"\xc6\xff\xff\xff\xff", new([]byte), wire.ErrShort},
		"short hash":               {"\xc4\x01a", new([2]byte), wire.ErrInvalid},
		"short fixed list":         {"\x91\x01", new([2]uint64), wire.ErrInvalid},
		"empty binary text":        {"\x91\x91\xc4\x00", new(blobs), wire.ErrInvalid},
		"long binary text":         {"\x91\x91\xc4\x04abcd", new(blobs), wire.ErrInvalid},
		"unsorted set":             {"\x92\x02\x01", new([]wire.NodeID), wire.ErrInvalid},
		"voter that is a learner":  {"\x95\x00\x91\x01\x91\x01\x90\x90", new(wire.Membership), wire.ErrInvalid},
		"required field missing":   {"\x90", new(grown), wire.ErrInvalid},
		"unknown field":            {"\x92\xa0\x01", new(text), wire.ErrInvalid},
		"unknown optional field":   {"\x94\x01\x90\xc3\x01", new(grown), wire.ErrLimit},
		"zero that is not omitted": {"\x92\x01\x90", new(grown), wire.ErrInvalid},
		"deep nesting":             {strings.Repeat("\x91", 1<<20), new([][]uint64), wire.ErrKind},
		"bytes after the end":      {"\x01\x01", new(uint64), wire.ErrTrailing},
	} {
		err := codec.Unmarshal([]byte(c.in), c.into)
		if _, typed := errors.AsType[*wire.DecodeError](err); !typed || !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

// The library would take each of these one-byte elements for a zero struct of some 300 bytes.
func TestSmallElementsDoNotBecomeLargeStructs(t *testing.T) {
	const n = 100_000
	for _, element := range []byte{0xc0, 0x90, 0x80} {
		in := append(wire.AppendArray(nil, n), bytes.Repeat([]byte{element}, n)...)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := codec.Unmarshal(in, new([]everything))
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; err == nil || used > n {
			t.Errorf("elements %#x: %d bytes allocated, error %v", element, used, err)
		}
	}
}

func TestWhatIsReadSharesNoMemory(t *testing.T) {
	in := []byte("\xc4\x01a")
	var first, second []byte
	err := codec.Unmarshal(in, &first)
	in[2] = 'b'
	if err := errors.Join(err, codec.Unmarshal(in, &second)); err != nil || string(first) != "a" {
		t.Errorf("read %q, then %q: %v", first, second, err)
	}
}

// No input makes the library fail after the walk has passed it, and what is read is written no
// longer and reads the same.
func FuzzUnmarshal(f *testing.F) {
	for stored := range someValues() {
		f.Add([]byte(stored))
		for i := range len(stored) {
			f.Add([]byte(stored[:i] + "\xc0" + stored[i+1:]))
			f.Add([]byte(stored[:i] + "\xdd\xff\xff\xff\xff"))
		}
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		var v, again everything
		if err := codec.Unmarshal(in, &v); err != nil {
			if _, typed := errors.AsType[*wire.DecodeError](err); !typed {
				t.Fatal(err)
			}
			return
		}
		out := codec.Marshal(&v)
		if err := codec.Unmarshal(out, &again); err != nil || len(out) > len(in) || !cmp.Equal(v, again) {
			t.Fatalf("% x became % x: %v", in, out, err)
		}
	})
}
