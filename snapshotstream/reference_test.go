package snapshotstream

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/raft/wire"
)

// memorySource is a Source in memory.
type memorySource struct {
	all          [][]byte
	discarded    bool
	holds, reads int
}

func (p *memorySource) Size() int64  { return int64(len(slices.Concat(p.all...))) }
func (p *memorySource) Lapsed() bool { return p.discarded }

func (p *memorySource) Hold() (func(), error) {
	if p.discarded {
		return nil, ErrNotHeld
	}
	p.holds++
	return func() { p.holds-- }, nil
}

func (p *memorySource) AppendPiece(dst, from []byte) (piece, next []byte, _ error) {
	p.reads++
	i, _ := binary.Uvarint(from)
	if int(i)+1 < len(p.all) {
		next = binary.AppendUvarint(nil, i+1)
	}
	return append(dst, p.all[i]...), next, nil
}

// randomSource has segments that are empty, shorter and longer than a chunk, and that end with one.
func randomSource(rng *rand.Rand) *memorySource {
	p := new(memorySource)
	for range 1 + rng.IntN(8) {
		piece := make(
			[]byte,
			[]int{0, 1, DefaultChunk, rng.IntN(DefaultChunk), rng.IntN(3 * DefaultChunk)}[rng.IntN(5)],
		)
		_, _ = rand.NewChaCha8([32]byte{byte(rng.Uint32())}).Read(piece)
		p.all = append(p.all, piece)
	}
	return p
}

func noWait(int) error { return nil }

func exported(t *testing.T, s *Shelf) []byte {
	t.Helper()
	var file bytes.Buffer
	_, err := s.Export(t.Context(), 7, 1, &file)
	must(t, err)
	return file.Bytes()
}

func TestReferenceReadsAsTheCopyWould(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		source := randomSource(rng)
		referring, _ := openShelf(t, 0) // it needs no disk space
		copying, _ := openShelf(t, 1<<40)
		referring.Refer(7, at(5), source)
		if source.reads != 0 {
			t.Fatalf("seed %d: making a reference has read the state", seed)
		}

		must(t, copying.Save(7, at(5), writes(slices.Concat(source.all...))))
		want := exported(t, copying)
		if !bytes.Equal(exported(t, referring), want) {
			t.Fatalf("seed %d: the exports differ", seed)
		}

		source.reads = 0
		open, err := referring.store.OpenReferences(7, 5, 5, noWait)
		if err != nil || len(open) != 1 || source.reads != 0 {
			t.Fatalf("seed %d: opening it again: %d snapshots, %d pieces read, %v", seed, len(open), source.reads, err)
		}

		h := open[0].Header()
		for _, i := range rng.Perm(int(h.BodyLength+DefaultChunk-1) / DefaultChunk) {
			offset := uint64(i) * DefaultChunk
			chunk, err := open[0].Chunk(nil, offset)
			if err != nil || !bytes.HasPrefix(want[h.filePosition(offset):], chunk) {
				t.Fatalf("seed %d: chunk %d differs: %v", seed, i, err)
			}
		}
		if err := open[0].Close(); err != nil || source.holds != 0 {
			t.Fatalf("seed %d: %d holds are left: %v", seed, source.holds, err)
		}
	}
}

func TestWhichReferencesAreOffered(t *testing.T) {
	s, _ := openShelf(t, 0)
	sources := map[wire.Index]*memorySource{}
	refer := func(i wire.Index) {
		sources[i] = &memorySource{all: [][]byte{{1}, {2}}}
		s.Refer(7, at(i), sources[i])
	}
	expect := func(minIndex wire.Index, want ...wire.Index) {
		t.Helper()
		open, err := s.store.OpenReferences(7, minIndex, 100, noWait)
		var got []wire.Index
		if len(open) > 0 { // the receiver chooses the oldest
			_, err = open[len(open)-1].Chunk(nil, 0)
		}
		for _, x := range open {
			got, err = append(got, x.Header().Index), errors.Join(err, x.Close())
		}
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("offered %v, want %v: %v", got, want, err)
		}
	}
	refer(1)
	refer(2)
	expect(1, 2)
	refer(3)
	refer(4)
	expect(1, 4, 2) // a peer may have a part of the one that was sent
	refer(5)
	expect(1, 5, 2) // also after a second break
	sources[5].discarded = true
	expect(1, 2)
	expect(3)

	refer(5)
	stop := errors.New("stop")
	_, err := s.store.OpenReferences(7, 5, 5, func(int) error { return stop })
	if !errors.Is(err, stop) || sources[5].holds != 0 {
		t.Errorf("a pass that is ended: %v, %d holds", err, sources[5].holds)
	}
	must(t, s.Drop(7))
	expect(1)
}

func TestReferenceReplacesOlderFiles(t *testing.T) {
	s, dir := openShelf(t, 1<<40)
	expect := func(files int) {
		t.Helper()
		listed, err := ListDir(dir)
		if _, _, has := s.Newest(7); err != nil || len(listed) != files || has != (files > 0) {
			t.Fatalf("%d files, want %d; Newest finds one: %v; %v", len(listed), files, has, err)
		}
	}
	save := func(i wire.Index) {
		t.Helper()
		must(t, s.Save(7, at(i), writes([]byte("state"))))
	}
	save(1)
	save(2)
	source := &memorySource{all: [][]byte{{1}}}
	s.Refer(7, at(9), source)
	expect(0)
	source.discarded = true // the machine has lost its state, and gets an older one from a peer
	save(5)
	expect(1)
}

func TestFileIsPreferredToAReferenceAtItsIndex(t *testing.T) {
	for file, referred := range map[wire.Index]bool{8: true, 9: false, 10: false} {
		s, _ := openShelf(t, 1<<40)
		s.Refer(7, at(9), &memorySource{discarded: true}) // so that it removes no file
		must(t, s.Save(7, at(file), writes([]byte("state"))))
		if _, source := s.Referred(7); (source != nil) != referred {
			t.Errorf("beside a file at %d, Referred returns %v", file, source)
		}
	}
}
