//go:build integration

package library_test

import (
	"io"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog/steward"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
)

// A program may replace the Config.EtcdFiles that package server/keyspaces has set. The node uses
// whatever the replacement has.
func TestProgramsOwnEtcdFiles(t *testing.T) {
	type (
		minimal struct{ flotilla.EtcdFiles }
		public  struct {
			flotilla.EtcdFiles
			flotilla.KeyspaceFiles
			steward.Restorer
		}
		wrapper struct{ *keyspaces.Node }
	)
	for name, row := range map[string]struct {
		files           func(*keyspaces.Node) flotilla.EtcdFiles
		exports, copies bool
	}{
		"none":                  {files: func(*keyspaces.Node) flotilla.EtcdFiles { return nil }},
		"only EtcdFiles":        {func(n *keyspaces.Node) flotilla.EtcdFiles { return minimal{n} }, true, false},
		"the public interfaces": {func(n *keyspaces.Node) flotilla.EtcdFiles { return public{n, n, n} }, true, true},
		"a wrapper":             {func(n *keyspaces.Node) flotilla.EtcdFiles { return wrapper{n} }, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 1, func(t *testing.T, c *testCluster) {
				cfg := c.config(1)
				n, err := keyspaces.Open(&cfg, mvcc.Options{})
				check(t, err)
				cfg.EtcdFiles = row.files(n)
				h, err := flotilla.Open(t.Context(), cfg)
				check(t, err)
				c.hosts[1] = h
				n.Start(h)
				defer func() {
					c.close(1)
					check(t, n.Close())
				}()

				c.awaitReady(1)
				id, err := h.Admin().CreateKeyspace(t.Context(), "a")
				check(t, err)
				expect := func(what string, err error, works bool) {
					if works && err != nil || !works && flotilla.CodeOf(err) != flotilla.CodeBadRequest {
						t.Errorf("%s: %v; it should work: %v", what, err, works)
					}
				}
				_, err = h.Admin().ExportKeyspace(t.Context(), "a", io.Discard)
				expect("export", err, row.exports)
				_, err = h.Admin().CopyKeyspace(t.Context(), "a", "b", 0)
				expect("copy", err, row.copies)

				check(t, h.Admin().SetKeyspaceQuota(t.Context(), "a", 1<<20))
				result, err := propose(h, id, string(etcdRequest(mvccwire.OpPut, "k", strings.Repeat("v", 1<<20))))
				check(t, err)
				if _, err := mvccwire.ReadAnswer(result.Value); err != mvccwire.ErrNoSpace {
					t.Errorf("a put beyond the quota: %v", err)
				}
			})
		})
	}
}

// ownFiles is a program's flotilla.KeyspaceFiles, whose scrub always finds three damaged files.
type ownFiles struct {
	flotilla.EtcdFiles
	cluster wire.ClusterID
}

func (f *ownFiles) Identify(cluster wire.ClusterID)         { f.cluster = cluster }
func (*ownFiles) Scrub(func(int) error) (int64, int, error) { return 0, 3, nil }

func TestProgramsOwnKeyspaceFiles(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		files := &ownFiles{}
		c.change = func(cfg *flotilla.Config) { cfg.EtcdFiles = files }
		h := c.open(1)
		c.probes[1].ScrubPass(t.Context())
		damaged := h.Stats().Scrub.DamagedKeyspaces
		if damaged != 3 || files.cluster != h.View().Identity.ClusterID {
			t.Errorf("%d damaged files are counted, and the store was given cluster %v", damaged, files.cluster)
		}
	})
}
