package archive

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// chunkBytes is the chunk size of the snapshots that this package makes itself.
const chunkBytes = 256 << 10

// Without reads a snapshot of group 0, and returns one in which the groups ids are deleted. An
// archive that begins with it needs none of theirs. The keys that were routed to one of them go to
// another group; if there is none, it is an error.
func Without(r io.Reader, ids []wire.GroupID) (io.Reader, error) {
	d, err := snapshotstream.NewDecoder(r)
	if err != nil {
		return nil, err
	}

	v, err := catalogOf(d)
	if err != nil {
		return nil, err
	}

	gone := func(id wire.GroupID) bool { return slices.Contains(ids, id) }
	successor := slices.IndexFunc(v.Routing.Shards[:], func(id wire.GroupID) bool {
		return !gone(id)
	})
	if successor < 0 {
		return nil, errors.New("no group is left that the keys of kv are routed to")
	}

	for shard, id := range v.Routing.Shards {
		if gone(id) {
			v.Routing.Shards[shard] = v.Routing.Shards[successor]
		}
	}

	for i, g := range v.Groups {
		if g.ID != wire.MetadataGroup && gone(g.ID) {
			v.Groups[i] = catalog.Group{ID: g.ID, Deleted: true}
		}
	}

	var state, out bytes.Buffer
	if _, err := v.WriteState(&state); err != nil {
		return nil, err
	}
	return &out, Encode(&out, d.Header().State, bytes.NewReader(state.Bytes()))
}

// Encode writes the snapshot that has body as the state s, as Writer.Add takes it. It reads
// body twice.
func Encode(w io.Writer, s snapshotstream.State, body io.ReadSeeker) error {
	h, err := snapshotstream.HeaderOf(s, body, chunkBytes)
	if err == nil {
		_, err = body.Seek(0, io.SeekStart)
	}
	if err != nil {
		return fmt.Errorf("make a snapshot of group %d: %w", s.Group, err)
	}
	e, err := snapshotstream.NewEncoder(w, h)
	if err != nil {
		return err
	}
	if _, err := io.Copy(e, body); err != nil {
		return err
	}
	return e.Close()
}
