package clusterrestore

import (
	"context"
	"crypto/x509"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/saved"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/internal/host/bootstrap"
	"flotilla/raft/wire"
)

func newView() *catalog.View {
	founded := bootstrap.Plan{
		Name:        "test",
		Authority:   &x509.Certificate{},
		Nodes:       map[wire.NodeID]string{1: "a:1"},
		Groups:      1,
		Replication: 1,
	}
	b := founded.Of(1)
	return &catalog.View{
		Settings:  b.Settings,
		Topology:  b.Topology,
		Groups:    b.Groups,
		Routing:   b.Routing,
		Upgraded:  true,
		Finalized: level.Numbered,
	}
}

func TestNewKeyspaceWithoutAUsableStateIsALoss(t *testing.T) {
	open := func(context.Context) (saved.State, error) { return saved.State{}, nil }
	for _, name := range []string{"new", "old"} {
		view := newView()
		view.UsesKeyspaces = true
		view.Groups = append(
			view.Groups,
			catalog.Group{ID: 2, Kind: catalog.KeyspaceKind, Name: "old", Voters: []wire.NodeID{1}}.Founded(),
		)
		groups := map[wire.GroupID]*saved.Group{
			0: {},
			1: {Open: open},
			2: {Open: open},
			3: {NewName: name, Fault: "its base is missing"},
		}
		p, err := newPlan(t.Context(), &sources{all: []*saved.Cluster{{Catalog: view, Groups: groups}}})
		if err != nil {
			t.Fatal(err)
		}

		if r := p.result(); !r.HasLoss() {
			t.Errorf("the keyspace %s is no loss: %+v", name, r)
		}
		_, kept := p.newCatalog.Keyspace("old")
		if !kept || len(p.newCatalog.Missing()) != map[string]int{"new": 1}[name] {
			t.Errorf("without %s, the keyspaces are %v, and missing is %v",
				name, p.newCatalog.Keyspaces(), p.newCatalog.Missing())
		}
	}
}

// Otherwise its clients would reach another keyspace that trusts their CA.
func TestKeyspaceThatIsLeftOutKeepsItsHostName(t *testing.T) {
	view := newView()
	view.UsesKeyspaces = true
	lost := catalog.Group{ID: 2, Kind: catalog.KeyspaceKind, Name: "lost", Voters: []wire.NodeID{1}}
	view.Groups = append(view.Groups, lost.Founded())
	groups := map[wire.GroupID]*saved.Group{0: {}, 2: {Fault: "its base is missing"}}
	p, err := newPlan(t.Context(), &sources{all: []*saved.Cluster{{Catalog: view, Groups: groups}}})
	if err != nil {
		t.Fatal(err)
	}
	if _, exists := p.newCatalog.Keyspace("lost"); exists || !certauth.IsKeyspaceName(p.newCatalog, "lost") {
		t.Errorf("the keyspace exists: %t, and its host name stands for nothing", exists)
	}
	if view.HadTenant("lost") {
		t.Error("the catalog of the source has changed")
	}
}

func TestLevelRisesOnlyToReportWhatIsMissing(t *testing.T) {
	for to, want := range map[string]catalog.Level{"": level.Numbered, "/mnt/backups": level.Version05} {
		view := newView()
		view.Groups[0].Backup.To = to
		p, err := newPlan(t.Context(), &sources{
			all: []*saved.Cluster{{Catalog: view, Groups: map[wire.GroupID]*saved.Group{wire.MetadataGroup: {}}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		if notes := p.result().Notes; p.newCatalog.Level() != want || (len(notes) > 0) != (to != "") {
			t.Errorf("with the backup %q, the level is %d, and the notes are %q", to, p.newCatalog.Level(), notes)
		}
	}
}
