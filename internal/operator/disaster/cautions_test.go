//go:build integration

package disaster_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/keyspaces"
)

func TestARecoveryWarnsOfNewerDirectories(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		s.withKey()
		for _, id := range s.Running() {
			s.unmount(id)
			s.awaitWhole(id%3 + 1)
		}
		s.put(1, "default", "later")
		s.swapDirectories(s.Running(), exchangeVolume)
		time.Sleep(15 * time.Second) // until the nodes have compared their directories

		// Only the earlier directory of node 3 has seen the newer ones of both others.
		_, err := disaster.Recover(s.ctx, s.clientAt(3), disaster.Request{Gone: nodeIDs{1, 2}})
		s.expectRefusal(err, 1, 2)
		if !strings.Contains(err.Error(), "on the directory from which it last served") {
			t.Errorf("the refusal is: %v", err)
		}

		s.swapDirectories(s.Running(), exchangeVolume)
		s.awaitWhole(1)
		s.expectKey(3, "default", "later")
	})
}

// exchangeVolume swaps a directory with the one that unmount has kept.
func exchangeVolume(dir string) error {
	return errors.Join(os.Rename(dir, dir+".other"), os.Rename(dir+".volume", dir), os.Rename(dir+".other", dir+".volume"))
}

func TestThePlanWarnsOfARestoreThatItMayComplete(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		s.put(1, "default", "k")
		s.expectKey(1, "default", "k")
		var state bytes.Buffer
		testenv.Must(t, s.Node(1).Keyspaces.Store().Lookup(s.groupOf("default")).WriteState(&state))

		// The other nodes are lost just before the swap.
		var q disaster.Request
		var successor string
		lose := func(_ context.Context, _, id flotilla.GroupID) error {
			successor = s.Node(1).Host.View().NameOf(id)
			q = s.lose(2, 3)
			return nil
		}
		ctx, cancel := context.WithTimeout(s.ctx, 20*time.Second)
		defer cancel()
		replacement := keyspaces.Replacement{Name: "default", State: &state, Confirm: lose}
		if _, _, err := admintest.Of(s.Node(1).Host).Lifecycle.Replace(ctx, replacement); err == nil {
			t.Fatal("the restore has ended without a quorum")
		}

		q.DryRun = true
		if notes := fmt.Sprint(s.recover(q).Notes); !strings.Contains(notes, "was building keyspace "+successor+",") {
			t.Errorf("the notes are %s", notes)
		}
	})
}
