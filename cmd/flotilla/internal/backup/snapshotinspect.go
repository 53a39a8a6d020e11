package backup

import (
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// snapshotInspect carries out "flotilla snapshot inspect FILE". The file is an archive, as
// "snapshot save" writes it: a manifest that says when and from which cluster it was saved, and a
// snapshot of each group. The snapshot of group 0 is the catalog, which lists the nodes and groups.
// snapshotInspect reads and checks the whole file, and prints a summary. mode is the output format.
func snapshotInspect(sh *shell.Shell, s *cmdline.Settings, mode string) error {
	f, err := os.Open(s.Args[0])
	if err != nil {
		return err
	}
	defer f.Close()
	read := &shell.ProgressWriter{Progress: sh.Progress(), Verb: "read", Total: shell.SizeOf(f)}
	sum, err := archive.Inspect(io.TeeReader(f, read))
	read.Progress.End()
	if err != nil {
		return fmt.Errorf("%s: %w", s.Args[0], err)
	}
	return printSummary(sh, mode, s.Args[0], sum)
}

// printSummary prints what the archive at path holds, as text or as JSON. The commands "snapshot
// inspect" and "snapshot save" both use it.
func printSummary(sh *shell.Shell, mode, path string, sum archive.Summary) error {
	manifest, view := sum.Manifest, sum.Catalog
	head := fmt.Sprintf("%s: cluster %s (%s), epoch %d, saved %s by version %s\n",
		path, manifest.Cluster, manifest.ClusterID, manifest.Epoch,
		manifest.Saved.Format(time.RFC3339), shell.OrDash(manifest.Program))
	head += fmt.Sprintf("%s, checksum %x\n", progress.Size(int64(sum.Bytes)), sum.Sum)
	head += fmt.Sprintf("%d groups, %d nodes, replication %d", len(sum.Groups), countMembers(view), view.Replication())
	head += fmt.Sprintf("\nupgrade level %d: flotilla %s or later restores it", view.Level(), view.Level().Release())
	// Columns adds the last column, with the keyspace's name, only if the cluster has keyspaces.
	// "shards" is the number of shards of package kv's keys that the group holds.
	groups := shell.NewTable(shell.Columns(
		view.UsesKeyspaces,
		[]string{"group", "kind", "index", "term", "epoch", "bytes", "shards"},
		"keyspace",
	)...)
	groups.Minor("epoch", "term", "shards", "index", "kind")
	byName := func(a, b snapshotstream.Header) int {
		x, _ := view.FindGroup(a.Group)
		y, _ := view.FindGroup(b.Group)
		return strings.Compare(x.Name, y.Name)
	}
	for _, h := range slices.SortedStableFunc(slices.Values(sum.Groups), byName) {
		g, _ := view.FindGroup(h.Group)
		groups.Row(shell.Columns[any](
			view.UsesKeyspaces,
			[]any{h.Group, shell.OrDash(g.Kind), h.Index, h.Term, h.Epoch, h.BodyLength, shardsOf(view, h.Group)},
			shell.OrDash(g.Name),
		)...)
	}

	nodes := shell.NewTable("node", "address", "http", "state").Minor("http")
	for _, n := range view.Topology.Nodes {
		nodes.Row(n.ID, n.Addr, shell.OrDash(n.HTTP), n.State)
	}
	text := fmt.Sprintf("%s\n\n%s\n\n%s", head, sh.FormatTable(groups), sh.FormatTable(nodes))
	return sh.Show(mode, text, summaryJSON(path, &sum))
}

// countMembers counts the nodes that were not removed.
func countMembers(c *catalog.View) (n int) {
	for _, x := range c.Topology.Nodes {
		if x.State != catalog.NodeRemoved {
			n++
		}
	}
	return n
}

// nodeJSON is the JSON form of a node in a catalog.
type nodeJSON struct {
	ID      wire.NodeID `json:"id"`
	Address string      `json:"address"`
	HTTP    string      `json:"http"`
	State   string      `json:"state"`
}

// summaryJSON returns the value that printSummary prints as JSON.
func summaryJSON(path string, sum *archive.Summary) any {
	type group struct {
		ID     uint64 `json:"id"`
		Kind   string `json:"kind"`
		Index  uint64 `json:"index"`
		Term   uint64 `json:"term"`
		Epoch  uint64 `json:"epoch"`
		Bytes  uint64 `json:"bytes"`
		Shards int    `json:"shards"`
		Name   string `json:"keyspace,omitempty"`
	}
	manifest, view := sum.Manifest, sum.Catalog
	out := struct {
		File        string        `json:"file"`
		Bytes       uint64        `json:"bytes"`
		Checksum    string        `json:"checksum"`
		Cluster     string        `json:"cluster"`
		ClusterID   string        `json:"cluster_id"`
		Epoch       uint64        `json:"epoch"`
		Saved       string        `json:"saved"`
		Program     string        `json:"program"`
		Replication uint64        `json:"replication"`
		Nodes       []nodeJSON    `json:"nodes"`
		Groups      []group       `json:"groups"`
		Level       catalog.Level `json:"upgrade_level"`
	}{
		File:        path,
		Bytes:       sum.Bytes,
		Checksum:    hex.EncodeToString(sum.Sum[:]),
		Cluster:     manifest.Cluster,
		ClusterID:   manifest.ClusterID.String(),
		Epoch:       uint64(manifest.Epoch),
		Saved:       manifest.Saved.Format(time.RFC3339),
		Program:     manifest.Program,
		Replication: view.Replication(),
		Nodes:       []nodeJSON{},
		Groups:      []group{},
		Level:       view.Level(),
	}
	for _, n := range view.Topology.Nodes {
		out.Nodes = append(out.Nodes, nodeJSON{n.ID, n.Addr, n.HTTP, n.State.String()})
	}

	for _, h := range sum.Groups {
		g, _ := view.FindGroup(h.Group)
		out.Groups = append(out.Groups, group{
			uint64(h.Group), g.Kind, uint64(h.Index), uint64(h.Term), uint64(h.Epoch), h.BodyLength,
			shardsOf(view, h.Group), g.Name,
		})
	}
	return out
}
