package restore

import (
	"bytes"
	"fmt"
	"io"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/saved"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

func TestKeyspacesWhoseFilesWouldNotFitAreRefused(t *testing.T) {
	var stream bytes.Buffer
	w := state.NewWriter(&stream, state.Head{Revision: 2})
	for n := range int64(50) {
		kv := mvccwire.KeyValue{Key: fmt.Appendf(nil, "%2000d", n), CreateRevision: 2, ModRevision: 2, Version: 1}
		// Close returns the error
		_ = w.Record(state.Record{Revision: 2, Sub: n, KV: kv.Append(nil)})
	}

	must(t, w.Close())
	for copies, refused := range map[int]bool{2: true, 5: false} {
		m := builder{
			cfg:  &Config{Free: func(string) (int64, error) { return logReserve + int64(copies*stream.Len()), nil }},
			plan: bootstrap.Refounding{Old: new(catalog.View)},
		}
		must(t, m.writeKeyspace(io.Discard, saved.Snapshot{Body: bytes.NewReader(stream.Bytes())}, wire.Membership{}))
		if err := m.checkSpace(t.TempDir()); fileutil.IsDiskFull(err) != refused {
			t.Errorf("with space for %d times the snapshot: %v", copies, err)
		}
	}
}
