package restore

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"flotilla/catalog/birth"
	"flotilla/epoch"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// EpochMargin is added to the archive's epoch by default. The epoch counts the elections in group
// 0, and the new cluster's must be above the old one's. The old cluster may have gone on after the
// archive was saved. A million elections take eleven days at one per second.
const EpochMargin = 1_000_000

// MaxBumpRevision bounds Config.BumpRevision. It allows for thousands of restores.
const MaxBumpRevision = 1_000_000_000_000_000

// Config names the archive, the new cluster and the node. Archive, Dir, NodeID and Nodes are
// required.
type Config struct {
	// Archive is the archive's file, and Dir is the data directory to create. Dir may exist
	// already, but may hold only its tls folder.
	Archive, Dir string
	NodeID       wire.NodeID
	// Nodes are the members of the new cluster and their addresses, the same at each of them.
	Nodes map[wire.NodeID]string
	// Cluster is the new cluster's name, as in the certificates. The default is the name in the
	// archive.
	Cluster string
	// TLS holds the node's certificate; TLSDir (default Dir/tls) is read when it is nil. The CA is
	// part of the cluster's id.
	TLS    *pki.Source
	TLSDir string
	// CADir is an alternative to TLS and TLSDir, as in flotilla.Config. It is created if it does
	// not exist, and all nodes need the same CA.
	CADir string
	// Epoch is the new cluster's initial epoch. It is part of the cluster's id, so it must be the
	// same at each node. Default: the archive's plus EpochMargin.
	Epoch epoch.Epoch
	// BumpRevision, if not 0, is added to each keyspace's revision, and the keyspace is compacted
	// at the new revision. It should exceed the number of revisions since the archive was saved, so
	// that clients never see a revision go back. It is part of the cluster's id, so it must be the
	// same at each node.
	BumpRevision int64
	// BumpTime, if not zero, may raise the revisions further. The restore of a single keyspace
	// derives its revision from the time, which raises it by far more than writes do. If that has
	// happened in the old cluster since the archive was saved, BumpRevision is too small. So each
	// keyspace is raised to the revision that such a restore would choose at BumpTime. The time
	// must not be before the old cluster stopped. It is part of the cluster's id, so it must be the
	// same at each node.
	BumpTime time.Time
	// Progress, when not nil, is called periodically with how many bytes of the archive were read,
	// of how many.
	Progress func(done, total int64)
	// Free says how many bytes are free in a directory; nil asks the operating system.
	Free func(dir string) (int64, error)
}

// Validate reports every problem that shows in c alone, joined.
func (c *Config) Validate() error {
	var errs birth.Faults
	errs.If(c.Archive == "", "no archive to restore from")
	errs.If(c.Dir == "", "no data directory is given")
	errs.If(len(c.Nodes) == 0, "the new cluster has no members: list its nodes and addresses")
	errs.If(c.Epoch > wire.MaxNumber, "epoch %d: up to 2^63-1", c.Epoch)
	errs.If(c.BumpRevision < 0 || c.BumpRevision > MaxBumpRevision, "revision bump %d: from 0 to %d",
		c.BumpRevision, int64(MaxBumpRevision))
	errs.If(c.CADir != "" && (c.TLS != nil || c.TLSDir != ""), "with CADir, leave out TLS and TLSDir")
	err := pki.ValidateCluster(c.Cluster)
	errs.If(c.Cluster != "" && err != nil, "%v", err)
	errs = append(errs, birth.CheckNodes(c.Nodes)...)
	if len(c.Nodes) > 0 {
		errs = append(errs, (&birth.Plan{Nodes: c.Nodes}).CheckSelf(c.NodeID, ""))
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
		return nil, &birth.ConfigError{Text: fmt.Sprintf("the certificate names %s, this node is %s", got, want)}
	}
	return source.Current(), nil
}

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

// initialEpoch returns the epoch that the new cluster begins with. It must exceed last, the highest
// epoch in the archive.
func (c *Config) initialEpoch(last epoch.Epoch) (epoch.Epoch, error) {
	switch {
	case c.Epoch == 0 && last <= wire.MaxNumber-EpochMargin:
		return last + EpochMargin, nil
	case c.Epoch <= last:
		return 0, &birth.ConfigError{
			Text: fmt.Sprintf("epoch %d is not above the archive's, which is %d", c.Epoch, last),
		}
	}
	return c.Epoch, nil
}
