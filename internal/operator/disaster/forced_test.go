//go:build integration

package disaster_test

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/testutil/testenv"
)

// These tests are for the older ways out of a disaster, which give up one node or one group.

func TestForceGivesUpNothingThatANodeOnlyTakesForDead(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		heal := s.Isolate(3)
		time.Sleep(10 * time.Second)
		for _, seat := range []flotilla.NodeID{1, 3} {
			admin, ctx := s.clientAt(seat), testenv.Context(t, 10*time.Second)
			s.expectRefusal(admin.ForceRemoveNode(ctx, 3), 3)
			s.expectRefusal(admin.ForceRemoveNode(ctx, 1), 1)
			s.expectRefusal(admin.ForceDeleteKeyspace(ctx, "default"), 1, 2)
		}

		// A keyspace that has its quorum is replaced in order.
		admin := s.clientAt(1)
		var file bytes.Buffer
		_, err := admin.ExportKeyspace(s.ctx, "default", &file)
		testenv.Must(t, err)
		_, err = admin.RestoreKeyspace(s.ctx, "default", &file, client.RestoreOptions{Replace: true})
		testenv.Must(t, err)

		// Force works on what all know to be alive.
		heal()
		time.Sleep(10 * time.Second)
		testenv.Must(t, admin.ForceDeleteKeyspace(s.ctx, "default"))
		testenv.Must(t, admin.ForceRemoveNode(s.ctx, 3))
	})
}

func TestForceGivesUpNoQuorumThatIsOnlyCutOff(t *testing.T) {
	onSite(t, 5, 0, func(t *testing.T, s *site) {
		s.put(1, "default", "saved")
		group := s.groupOf("default")
		entry, _ := s.Node(1).Host.View().FindGroup(group)
		voters := slices.Sorted(slices.Values(entry.Members.Voters))
		admin, cutOff := s.clientAt(voters[0]), voters[1:]
		var file bytes.Buffer
		_, err := admin.ExportKeyspace(s.ctx, "default", &file)
		testenv.Must(t, err)

		s.Partition(cutOff...)
		time.Sleep(10 * time.Second)
		s.put(cutOff[0], "default", "acknowledged")
		s.expectRefusal(admin.ForceDeleteKeyspace(s.ctx, "default"), cutOff...)
		s.expectRefusal(admin.ForceDeleteKeyspaceAndRevoke(s.ctx, "default"), cutOff...)
		s.expectRefusal(admin.ForceDeleteGroup(s.ctx, group), cutOff...)

		restore := func(confirm func()) error {
			_, err := keyspacerestore.Keyspace(s.ctx, admin, keyspacerestore.Request{
				Name:    "default",
				Options: client.RestoreOptions{Replace: true},
				Timeout: time.Minute,
				Confirm: func(bool) error {
					confirm()
					return nil
				},
				Data: func() io.Reader { return bytes.NewReader(file.Bytes()) },
			})
			return err
		}
		s.expectRefusal(restore(func() { t.Error("the operator is asked before the refusal") }), cutOff...)
		s.lose(cutOff...)
		s.expectRefusal(restore(func() { s.Restart(cutOff[0]) }), cutOff[0])
		s.Kill(cutOff[0])
		testenv.Must(t, restore(func() {}))
		testenv.Must(t, admin.ForceDeleteKeyspace(s.ctx, fmt.Sprint("default-replaced-", group)))
	})
}
