package archive

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"flotilla/snapshotstream"
)

func TestSnapshotThatIsNewerThanTheCatalogIsRefused(t *testing.T) {
	snapshots := streams(t)
	w, err := NewWriter(io.Discard, manifest())
	must(t, err)
	_, err = w.Add(bytes.NewReader(snapshots[0]))
	must(t, err)

	id, _ := w.Next()
	h, err := snapshotstream.Verify(bytes.NewReader(snapshots[id]))
	must(t, err)
	h.MachineVersion = 2
	if _, err := w.Add(bytes.NewReader(snapshotstream.AppendHeader(nil, &h))); !errors.Is(err, ErrGroup) {
		t.Errorf("got %v", err)
	}
}
