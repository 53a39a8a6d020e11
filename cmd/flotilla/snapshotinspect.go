package main

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

func (sh *shell) snapshotInspect(s *settings, mode string) error {
	f, err := os.Open(s.args[0])
	if err != nil {
		return err
	}
	defer f.Close()
	read := &meter{p: sh.progress(), what: "read", total: sizeOf(f)}
	sum, err := archive.Inspect(io.TeeReader(f, read))
	read.p.End()
	if err != nil {
		return fmt.Errorf("%s: %w", s.args[0], err)
	}
	return printSummary(sh, mode, s.args[0], sum)
}

// printSummary prints the contents of a backup, for snapshot inspect and snapshot save.
func printSummary(sh *shell, mode, path string, sum archive.Summary) error {
	if mode == "json" {
		return summaryJSON(sh, path, &sum)
	}
	m, c := sum.Manifest, sum.Catalog
	fmt.Fprintf(sh.out, "%s: cluster %s (%s), epoch %d, saved %s by version %s\n", path, m.Cluster, m.ClusterID, m.Epoch, m.Saved.Format(time.RFC3339), orDash(m.Program))
	fmt.Fprintf(sh.out, "%s, checksum %x\n", progress.Size(int64(sum.Bytes)), sum.Sum)
	fmt.Fprintf(sh.out, "%d groups, %d nodes, replication %d\n\n", len(sum.Groups), present(c), c.Settings.Replication)
	groups := newTable(sh.out, lastIf(c.UsesKeyspaces, "keyspace", "group", "kind", "index", "term", "epoch", "bytes", "shards")...)
	for _, h := range sum.Groups {
		g, _ := c.FindGroup(h.Group)
		groups.row(lastIf[any](c.UsesKeyspaces, orDash(g.Name), h.Group, orDash(g.Kind), h.Index, h.Term, h.Epoch, h.BodyLength, shardsOf(c, h.Group))...)
	}
	nodes := newTable(sh.out, "node", "address", "http", "state")
	for _, n := range c.Topology.Nodes {
		nodes.row(n.ID, n.Addr, orDash(n.HTTP), n.State)
	}
	err := groups.flush()
	fmt.Fprintln(sh.out)
	return errors.Join(err, nodes.flush())
}

// present counts the nodes that were not removed.
func present(c *catalog.View) (n int) {
	for _, x := range c.Topology.Nodes {
		if x.State != catalog.NodeRemoved {
			n++
		}
	}
	return n
}

// nodeJSON is a node of a catalog as scripts see it.
type nodeJSON struct {
	ID      wire.NodeID `json:"id"`
	Address string      `json:"address"`
	HTTP    string      `json:"http"`
	State   string      `json:"state"`
}

// summaryJSON writes one object with everything.
func summaryJSON(sh *shell, path string, sum *archive.Summary) error {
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
	m, c := sum.Manifest, sum.Catalog
	out := struct {
		File        string     `json:"file"`
		Bytes       uint64     `json:"bytes"`
		Checksum    string     `json:"checksum"`
		Cluster     string     `json:"cluster"`
		ClusterID   string     `json:"cluster_id"`
		Epoch       uint64     `json:"epoch"`
		Saved       string     `json:"saved"`
		Program     string     `json:"program"`
		Replication uint64     `json:"replication"`
		Nodes       []nodeJSON `json:"nodes"`
		Groups      []group    `json:"groups"`
	}{
		File: path, Bytes: sum.Bytes, Checksum: hex.EncodeToString(sum.Sum[:]), Cluster: m.Cluster, ClusterID: m.ClusterID.String(),
		Epoch: uint64(m.Epoch), Saved: m.Saved.Format(time.RFC3339), Program: m.Program, Replication: c.Settings.Replication,
		Nodes: []nodeJSON{}, Groups: []group{},
	}
	for _, n := range c.Topology.Nodes {
		out.Nodes = append(out.Nodes, nodeJSON{n.ID, n.Addr, n.HTTP, n.State.String()})
	}
	for _, h := range sum.Groups {
		g, _ := c.FindGroup(h.Group)
		out.Groups = append(out.Groups, group{
			uint64(h.Group), g.Kind, uint64(h.Index), uint64(h.Term), uint64(h.Epoch), h.BodyLength, shardsOf(c, h.Group), g.Name,
		})
	}
	return printJSON(sh.out, out)
}
