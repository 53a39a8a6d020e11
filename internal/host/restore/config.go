package restore

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/replica/owner"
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
// of an old cluster.
type Config struct {
	Archive, Dir string
	NodeID       wire.NodeID
	Nodes        map[wire.NodeID]string
	Cluster      string
	TLS          *pki.Source
	TLSDir       string
	CADir        string
	Epoch        epoch.Epoch
	BumpTime     time.Time
	Progress     func(done, total int64)
	Free         func(dir string) (int64, error)
}

// Validate checks c without reading any file. It returns all problems that it finds, joined into
// one error.
func (c *Config) Validate() error {
	var errs bootstrap.Faults
	errs.If(c.Archive == "", "no archive to restore from")
	errs.If(c.Dir == "", "no data directory is given")
	errs.If(len(c.Nodes) == 0, "the new cluster has no members: list its nodes and addresses")
	errs.If(c.Epoch > wire.MaxNumber, "epoch %d: up to 2^63-1", c.Epoch)
	errs.If(len(c.Nodes) > 1 && c.BumpTime.IsZero(), "several nodes need BumpTime, so that no group id, log index "+
		"or revision is used again: set it to a time after the old cluster has stopped, the same at every node")
	errs.If(c.BumpTime.After(revisions.LatestLeap), "BumpTime is in the year %d: use the present time", c.BumpTime.Year())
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
		return nil, &catalog.ConfigError{Text: fmt.Sprintf("the certificate names %s, this node is %s", got, want)}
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

// bumpTime returns the time from which revisions, log indexes and group ids are derived. saved is
// when the archive was saved.
func (c *Config) bumpTime(saved time.Time) (time.Time, error) {
	switch {
	case c.BumpTime.IsZero(): // Validate allows that only for one node.
		return time.Now(), nil
	case c.BumpTime.Before(saved):
		return time.Time{}, &catalog.ConfigError{Text: fmt.Sprintf(
			"BumpTime must be after the old cluster has stopped, but that still ran at %s", saved.Format(time.RFC3339))}
	}
	// Nodes must agree on all that is derived, and the cluster's id covers only microseconds.
	return c.BumpTime.Truncate(time.Microsecond), nil
}

// checkIsNew refuses to make the cluster id again, if this node has run in it. Its numbers have
// been given out since. Only the note beside the node's credentials can tell that.
func (c *Config) checkIsNew(id wire.ClusterID) error {
	note := owner.MembershipIn(cmp.Or(c.CADir, c.TLSDir, filepath.Join(c.Dir, "tls")), c.NodeID)
	if !note.IsOfCluster(id) {
		return nil
	}
	return &catalog.ConfigError{Text: fmt.Sprintf("node %d has already run in the cluster that this restore makes: "+
		"if that cluster is lost, restore all nodes with a new BumpTime; otherwise let the node join it", c.NodeID)}
}

// initialEpoch returns the epoch that the new cluster begins with. It must exceed last, the highest
// epoch in the archive.
func (c *Config) initialEpoch(last epoch.Epoch) (epoch.Epoch, error) {
	switch {
	case c.Epoch == 0 && last <= wire.MaxNumber-EpochMargin:
		return last + EpochMargin, nil
	case c.Epoch <= last:
		return 0, &catalog.ConfigError{
			Text: fmt.Sprintf("epoch %d is not above the archive's, which is %d", c.Epoch, last),
		}
	}
	return c.Epoch, nil
}
