package logstore

import (
	"bytes"
	"testing"
)

func TestAFlushRecyclesNoBlobThatIsBeingRead(t *testing.T) {
	s := open(t, Options{Dir: t.TempDir()})
	commit(t, s, create(1))
	appendLarge := func() {
		_, last := s.Bounds(1)
		commit(t, s, appendUpdate(1, 1, entriesOf(last+1, 1, 1, 25_000)))
	}
	appendLarge()

	a, seq := s.writer.active.source.active, s.writer.nextSeq-1
	if seq < a.backlog().next {
		t.Fatal("the blob is not in the backlog")
	}
	err := a.withBlobs(seq, func(get func(uint64) ([]byte, error)) error {
		blob, err := get(seq)
		if err != nil {
			return err
		}
		want := bytes.Clone(blob)
		err = a.flush(txExtras{})
		for range 4 {
			appendLarge()
		}
		if !bytes.Equal(blob, want) {
			t.Error("a later commit has overwritten the blob")
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
