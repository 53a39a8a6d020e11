package backup

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// Large keyspaces are hashed one at a time, and one that fails does not affect the others.
func TestSmallKeyspacesAreHashedTogether(t *testing.T) {
	hash := func(_ context.Context, name string) (protocol.StateHash, error) {
		time.Sleep(time.Second)
		id, err := strconv.Atoi(name)
		return protocol.StateHash{Group: wire.GroupID(id), Sum: make([]byte, 32)}, err
	}
	synctest.Test(t, func(t *testing.T) {
		for size, want := range map[int64]time.Duration{1 << 20: 32 * time.Second, 1 << 30: 1000 * time.Second} {
			keyspaces := make([]protocol.KeyspaceStatus, 1000)
			for i := range keyspaces {
				keyspaces[i] = protocol.KeyspaceStatus{Name: strconv.Itoa(i + 1), SizeBytes: size}
			}
			keyspaces[7].Name = "fails"

			began := time.Now()
			hashes := hashKeyspaces(t.Context(), keyspaces, hash)
			if took := time.Since(began); len(hashes) != 999 || took != want {
				t.Errorf("%d bytes each: %d hashes in %v, want 999 in %v", size, len(hashes), took, want)
			}
		}
	})
}
