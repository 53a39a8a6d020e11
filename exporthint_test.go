package flotilla_test

import (
	"errors"
	"io"
	"testing"

	"flotilla"
)

func TestExportWithoutAReplicaNamesAVoter(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.await(4)
		g, _ := c.view(4).FindGroup(1)
		if g.Members.Contains(4) {
			t.Fatalf("node 4 has a replica: %v", g.Members)
		}
		eventually(t, "node 4 names a voter", func() bool {
			var e *flotilla.Error
			_, err := c.hosts[4].Group(1).Export(t.Context(), io.Discard)
			return errors.As(err, &e) && e.Code == flotilla.CodeNotLeader && g.Members.Contains(e.Leader)
		})
	})
}
