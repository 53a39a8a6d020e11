package server

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

func TestANodeWithoutAPartRefusesAndAuditsItsCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startAuditedNode(t)
		admin := n.dial(pki.AllRights())

		_, err := ops.Finish.Call(t.Context(), admin, ops.FinishRequest{Keyspace: "a", Force: true})
		wantText(t, err, "this program does not offer `keyspace finish`")
		wantText(t, n.newEvents(), `"keyspace finish" keyspace="a" target="--force" failed`)

		_, err = ops.SetStandby.Call(t.Context(), admin, catalog.Standby{})
		wantText(t, err, "this program does not offer `standby declare`")
		wantText(t, n.newEvents(), `"standby declare" keyspace="" target="none" failed`)

		_, err = ops.RestoreGroup.Call(t.Context(), admin, ops.SavedGroup{Group: 7})
		wantText(t, err, "this program does not offer `group restore`")
		wantText(t, n.newEvents(), `"group restore" keyspace="" target="group 7" failed`)

		review, err := ops.ReviewBackup.Call(t.Context(), admin, ops.KeyspaceRequest{})
		if err != nil || review.Error != "" {
			t.Errorf("the review of no backup must be empty: %+v, %v", review, err)
		}
	})
}

func TestANodeWhosePartsHaveYetToStartSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startAuditedNode(t)
		n.Server.parts.Store(&parts{starting: true})
		admin := n.dial(pki.AllRights())

		review, err := ops.ReviewBackup.Call(t.Context(), admin, ops.KeyspaceRequest{})
		testenv.Must(t, err)
		wantText(t, review.Error, "the node is starting")

		// The client tries again until its context ends. Its pauses are random, so that end can cut
		// a try short, and the client then rightly reports that instead of the node's answer.
		for range 5 {
			_, err = ops.Finish.Call(testenv.Context(t, time.Second), admin, ops.FinishRequest{Keyspace: "a"})
			if err == nil || !strings.Contains(err.Error(), "may have been made") {
				break
			}
		}
		wantText(t, err, "the node is starting")

		request := &task{conn: &clientConn{server: n.Server}}
		err = request.checkLink(t.Context(), part.Links.BeforeDelete)
		wantText(t, err, "the node is starting")
	})
}
