package catalog

import (
	"fmt"

	"flotilla/raft/wire"
)

// Backup says where the cluster's continuous backup goes. The zero value means no backup. The
// catalog only stores these settings; package server/backup checks them and acts on them. They hold
// no secret.
type Backup struct {
	// To is an absolute directory that all nodes share, or s3://BUCKET/PREFIX.
	To string `max:"text" json:"to"`
	// Endpoint is the URL of the S3 server, and Region its region. Either may be empty.
	Endpoint string `max:"text" json:"endpoint,omitzero"`
	Region   string `max:"text" json:"region,omitzero"`
	// Credentials says where the nodes get their credentials for S3. It is the path of a file at
	// each node, the word "metadata" for the cloud's metadata service, or empty for each node's
	// environment.
	Credentials string `max:"text" json:"credentials,omitzero"`
	// Recipients are the age public keys to which the backup is encrypted. If there are none, it is
	// not encrypted.
	Recipients []string `max:"recipients" binary:"recipient" json:"recipients,omitzero"`
	// KeepSeconds is how far back a keyspace can be restored. EverySeconds is the time between two
	// saves of a group that is not a keyspace.
	KeepSeconds  int64 `max:"seconds" json:"keep_seconds"`
	EverySeconds int64 `max:"seconds" json:"every_seconds"`
	// Series changes when the data uploaded so far does not count any more, as after a change of
	// To. Every keyspace then gets a new base, which is a full copy.
	Series uint64 `json:"series,string"`
	// Life identifies the backup's history. It is the name of the cluster's folder under To, in 32
	// hexadecimal digits. If Life is empty, the folder is named after the cluster's id. Life is set
	// when that folder holds another history, such as that of a lost cluster with the same id.
	Life string `max:"text" record:",optional" json:"life,omitzero"`
}

// IsZero reports whether b says that there is no backup.
func (b Backup) IsZero() bool { return b.Equal(Backup{}) }

// Equal reports whether b and o are alike.
func (b Backup) Equal(o Backup) bool {
	return b.To == o.To &&
		b.Endpoint == o.Endpoint &&
		b.Region == o.Region &&
		b.Credentials == o.Credentials &&
		b.Life == o.Life &&
		equalLists(b.Recipients, o.Recipients) &&
		b.KeepSeconds == o.KeepSeconds &&
		b.EverySeconds == o.EverySeconds &&
		b.Series == o.Series
}

// Backup returns where the cluster's backup goes.
func (s *View) Backup() Backup {
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return s.Groups[i].Backup
	}
	return Backup{}
}

// SetBackup replaces View.Backup. It is refused until the cluster has reached upgrade level 3
// (View.Upgraded), and must not be proposed before then.
type SetBackup struct{ Backup Backup }

// Append implements Change.
func (c SetBackup) Append(dst []byte) []byte { return appendChange(dst, kindSetBackup, &c) }

func (c SetBackup) apply(s *pendingView, _ wire.Term) Result {
	g, found := s.FindGroup(wire.MetadataGroup)
	switch {
	case !found || !s.Upgraded:
		return Result{RefusedInvalid, 0}
	case g.Backup.Equal(c.Backup):
		return Result{Unchanged, s.Topology.Version}
	}
	g.Backup = c.Backup
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

func validBackup(s *View) error {
	for i := range s.Groups {
		if g := &s.Groups[i]; !g.Backup.IsZero() && (g.ID != wire.MetadataGroup || !s.Upgraded) {
			return fmt.Errorf("group %d has a backup, but is not group 0 of an upgraded cluster", g.ID)
		}
	}
	return nil
}
