package recovery_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/testutil/sparse"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/salvage"
)

// salvaged returns the state of a group of kv that a data directory has, or nil.
func salvaged(t *testing.T, dir string, id flotilla.GroupID) *bytes.Buffer {
	t.Helper()
	found, err := salvage.Open(t.Context(), salvage.Config{
		Dirs:       []string{dir},
		NewMachine: func(flotilla.GroupID, string) (flotilla.StateMachine, error) { return kv.New(), nil },
	})
	check(t, err)
	defer found.Close()
	group, isKnown := found.Groups[id]
	if !isKnown || group.Open == nil {
		return nil
	}
	state, err := group.Open(t.Context())
	check(t, err)
	var saved bytes.Buffer
	check(t, state.Write(&saved))
	return &saved
}

// The only replica of a group is at a node that is down.
func TestCopiedDirectoryOutlastsAForcedReplacement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, 3*time.Minute)
		c := clustertest.Start(t, 3, flotilla.Config{
			Groups:      1,
			Replication: 1,
			NewMachine:  func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
		})
		down := c.Leader(1)
		at := c.Node(down%3 + 1)
		put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte("k")})
		_, err := c.Node(down).Group(1).ProposeWait(ctx, put)
		check(t, err)
		c.Kill(down)
		time.Sleep(5 * time.Second) // until the others know that it is down

		copied := filepath.Join(t.TempDir(), "copy")
		check(t, os.CopyFS(copied, sparse.DirFS(c.Dir(down))))
		_, err = at.Admin().ForceReplaceGroup(ctx, 1)
		check(t, err)

		// This is the known gap: the node deletes the replica, and sets nothing aside.
		c.Restart(down)
		time.Sleep(10 * time.Second) // until it has followed the catalog
		c.Stop(down)
		folders, _ := filepath.Glob(filepath.Join(c.Dir(down), "aside", "*"))
		if salvaged(t, c.Dir(down), 1) != nil || folders != nil {
			t.Errorf("the node has kept the replica, and has the folders %v", folders)
		}

		state := salvaged(t, copied, 1)
		if state == nil {
			t.Fatal("the copy has no state of the group")
		}
		machine := kv.New()
		check(t, machine.Restore(1, state))
		answer, err := machine.Query(kv.AppendGet(nil, []byte("k")))
		if _, found, _ := kv.DecodeValue(answer); !found {
			t.Errorf("the copy lacks the key: %v", err)
		}
	})
}
