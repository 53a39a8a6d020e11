package restore

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"flotilla/epoch"
	"flotilla/internal/host/bootstrap"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// EpochMargin is added to the archive's epoch by default. The new cluster's epoch must be above the
// old cluster's. The old cluster may have had more elections after the archive was saved. The
// margin covers eleven days at one election per second.
const EpochMargin = 1_000_000

// MaxBumpRevision is the most by which an operator may raise the revision of a keyspace. Revisions
// have 63 bits, so even this bump can be applied thousands of times.
const MaxBumpRevision = 1_000_000_000_000_000

// Config describes the restore of one node of a new cluster from an archive, which is a saved copy
// of an old cluster. Archive, Dir, NodeID and Nodes are required.
//
// Each node of the new cluster is restored separately. The nodes arrive at the same cluster id
// because each computes it from the settings. So a setting that is "part of the cluster's id" must
// be the same at each node.
type Config struct {
	// Archive is the archive's file, and Dir is the data directory to create. Dir may exist
	// already, but may hold only its tls folder.
	Archive, Dir string
	NodeID       wire.NodeID
	// Nodes maps the members of the new cluster to their addresses. It must be the same at
	// each node.
	Nodes map[wire.NodeID]string
	// Cluster is the new cluster's name, as in the certificates. The default is the name in the
	// archive.
	Cluster string
	// TLS holds the node's certificate. If it is nil, the certificate is read from TLSDir, which
	// defaults to Dir/tls. The CA is part of the cluster's id.
	TLS    *pki.Source
	TLSDir string
	// CADir is a directory with a CA from which the node issues its own certificate, as in
	// flotilla.Config. It is an alternative to TLS and TLSDir. It is created if it does not exist,
	// and all nodes need the same CA.
	CADir string
	// Epoch is the new cluster's initial epoch. It is part of the cluster's id, so it must be the
	// same at each node. Default: the archive's plus EpochMargin.
	Epoch epoch.Epoch
	// BumpTime is a time after the old cluster has stopped. The revisions of keyspaces and of kv go
	// on from a number that is derived from it, so that none of the old cluster's is used again.
	// Take a new time for each restore.
	//
	// It is part of the cluster's id, so it must be the same at each node. For a cluster of one
	// node, the default is the present time. Several nodes need it if the archive has a keyspace or
	// a group of kv.
	BumpTime time.Time
	// Progress, if not nil, is called periodically with the number of bytes read so far and the
	// archive's total.
	Progress func(done, total int64)
	// Free returns the number of free bytes in a directory. If it is nil, the operating system
	// is asked.
	Free func(dir string) (int64, error)
}

// Validate checks c without reading any file. It returns all problems that it finds, joined into
// one error.
func (c *Config) Validate() error {
	var errs bootstrap.Faults
	errs.If(c.Archive == "", "no archive to restore from")
	errs.If(c.Dir == "", "no data directory is given")
	errs.If(len(c.Nodes) == 0, "the new cluster has no members: list its nodes and addresses")
	errs.If(c.Epoch > wire.MaxNumber, "epoch %d: up to 2^63-1", c.Epoch)
	errs.If(c.CADir != "" && (c.TLS != nil || c.TLSDir != ""), "with CADir, leave out TLS and TLSDir")
	err := pki.ValidateCluster(c.Cluster)
	errs.If(c.Cluster != "" && err != nil, "%v", err)
	errs = append(errs, bootstrap.CheckNodes(c.Nodes)...)
	if len(c.Nodes) > 0 {
		// Check that this node is among Nodes, with an address that others can dial.
		errs = append(errs, (&bootstrap.Plan{Nodes: c.Nodes}).CheckSelf(c.NodeID, ""))
	}
	return errors.Join(errs...)
}

// credentials returns the node's credentials, and checks that they are for the cluster called name.
func (c *Config) credentials(name string) (*pki.Credentials, error) {
	source, err := c.source(name)
	if err != nil {
		return nil, err
	}
	if got, want := source.Current().Name, pki.NodeName(name, c.NodeID); got != want {
		return nil, &bootstrap.ConfigError{Text: fmt.Sprintf("the certificate names %s, this node is %s", got, want)}
	}
	return source.Current(), nil
}

// source returns the node's certificate from TLS, TLSDir or CADir, whichever is configured.
func (c *Config) source(cluster string) (*pki.Source, error) {
	switch {
	case c.TLS != nil:
		return c.TLS, nil
	case c.CADir == "":
		return pki.OpenNode(cmp.Or(c.TLSDir, filepath.Join(c.Dir, "tls")), cluster, c.NodeID)
	}
	if err := pki.EnsureCA(c.CADir, cluster); err != nil {
		return nil, err
	}
	return pki.SelfIssued(c.CADir, cluster, c.NodeID)
}

// bumpTime returns the time from which the revisions are derived. It is zero if the nodes have none
// in common. saved is when the archive was saved.
func (c *Config) bumpTime(saved time.Time) (time.Time, error) {
	switch {
	case c.BumpTime.IsZero() && len(c.Nodes) == 1:
		return time.Now(), nil
	case !c.BumpTime.IsZero() && c.BumpTime.Before(saved):
		return time.Time{}, &bootstrap.ConfigError{Text: fmt.Sprintf(
			"BumpTime must be after the old cluster has stopped, but that still ran at %s", saved.Format(time.RFC3339))}
	}
	return c.BumpTime, nil
}

// initialEpoch returns the epoch that the new cluster begins with. It must exceed last, the highest
// epoch in the archive.
func (c *Config) initialEpoch(last epoch.Epoch) (epoch.Epoch, error) {
	switch {
	case c.Epoch == 0 && last <= wire.MaxNumber-EpochMargin:
		return last + EpochMargin, nil
	case c.Epoch <= last:
		return 0, &bootstrap.ConfigError{
			Text: fmt.Sprintf("epoch %d is not above the archive's, which is %d", c.Epoch, last),
		}
	}
	return c.Epoch, nil
}
