//go:build integration

package clusterrestore

import (
	"crypto/x509"
	"testing"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/internal/cluster/saved"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestLevelRisesOnlyToReportWhatIsMissing(t *testing.T) {
	for to, want := range map[string]catalog.Level{"": level.Numbered, "/mnt/backups": level.Version05} {
		founded := birth.Plan{Name: "test", Authority: &x509.Certificate{}, Nodes: map[wire.NodeID]string{1: "a:1"}, Groups: 1, Replication: 1}
		b := founded.Of(1)
		b.Groups[0].Backup.To = to
		view := &catalog.View{Settings: b.Settings, Topology: b.Topology, Groups: b.Groups, Routing: b.Routing, Upgraded: true, Finalized: level.Numbered}
		p, err := newPlan(t.Context(), &sources{all: []*saved.Cluster{{Catalog: view, Groups: map[wire.GroupID]*saved.Group{wire.MetadataGroup: {}}}}})
		if err != nil {
			t.Fatal(err)
		}
		if notes := p.result().Notes; p.view.Level() != want || (len(notes) > 0) != (to != "") {
			t.Errorf("with the backup %q, the level is %d, and the notes are %q", to, p.view.Level(), notes)
		}
	}
}
