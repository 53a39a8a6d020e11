package catalog

import (
	"fmt"
	"slices"

	"flotilla/internal/format/keydigest"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Backup holds the settings of the cluster's continuous backup. The zero value means that there is
// no backup. The catalog only stores these settings, in the entry of group 0. Package server/backup
// checks them and acts on them. They hold no secret.
//
// The tags max, binary and record control the stored encoding; see package record.
type Backup struct {
	// To is the backup's destination: the absolute path of a directory that all nodes share, or
	// s3://BUCKET/PREFIX.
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
	// KeepSeconds is how far back in time a keyspace can be restored. EverySeconds applies to the
	// groups that are not keyspaces, which are saved periodically. It is the time between
	// two saves.
	KeepSeconds  int64 `max:"seconds" json:"keep_seconds"`
	EverySeconds int64 `max:"seconds" json:"every_seconds"`
	// Series is a number that is changed to make the backup start over, for example after a change
	// of To. Every keyspace then uploads a new base, which is a full copy.
	Series uint64 `json:"series,string"`
	// Timeline is the name of the cluster's folder under To, in 32 hexadecimal digits. Such a
	// folder holds one history of one cluster. Timeline is normally empty, and the folder is then
	// named after the cluster's id. Timeline is set if the folder of that name already holds
	// another history, such as that of a lost cluster with the same id.
	Timeline string `max:"text" record:",optional" json:"life,omitzero"`
	// Continues is the series that has gone to the same folder until this one began, perhaps under
	// another name such as a symbolic link. Otherwise it is 0, as it is below upgrade level 9.
	Continues uint64 `record:",optional" json:"continues,string,omitzero"`
}

// IsZero reports whether b says that there is no backup.
func (b Backup) IsZero() bool { return b.Equal(Backup{}) }

// Equal reports whether b and o have the same settings.
func (b Backup) Equal(o Backup) bool {
	return b.To == o.To &&
		b.Endpoint == o.Endpoint &&
		b.Region == o.Region &&
		b.Credentials == o.Credentials &&
		b.Timeline == o.Timeline &&
		equalLists(b.Recipients, o.Recipients) &&
		b.KeepSeconds == o.KeepSeconds &&
		b.EverySeconds == o.EverySeconds &&
		b.Series == o.Series &&
		b.Continues == o.Continues
}

// Backup returns the settings of the cluster's backup.
func (s *View) Backup() Backup {
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return s.Groups[i].Backup
	}
	return Backup{}
}

// MaxFormerBackups is the number of former locations of the backup that the catalog remembers.
const MaxFormerBackups = 16

// FormerBackup has the last settings with which the backup went to a location, before it was moved
// or stopped. The fields are those of Backup.
type FormerBackup struct {
	To          string `max:"text"`
	Endpoint    string `max:"text"`
	Region      string `max:"text"`
	Credentials string `max:"text"`
	Timeline    string `max:"text"`
	Series      uint64
	// KeepSeconds, EverySeconds and Keys are zero if the backup has left below upgrade level 9.
	// Keys has a digest of each of the Recipients.
	KeepSeconds  int64  `max:"seconds" record:",optional"`
	EverySeconds int64  `max:"seconds" record:",optional"`
	Keys         string `max:"text" record:",optional"`
}

// FormerBackups returns an entry for each of the last times that the backup has left a location at
// upgrade level 8 or higher, oldest first. The present location is among them if the backup has
// returned to it. The list must not be changed.
func (s *View) FormerBackups() []FormerBackup {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	return meta.FormerBackups
}

// withFormer returns list with an entry for the location of left at its end, as a cluster at that
// upgrade level stores it.
func withFormer(list []FormerBackup, left Backup, at Level) []FormerBackup {
	entry := FormerBackup{
		To:          left.To,
		Endpoint:    left.Endpoint,
		Region:      left.Region,
		Credentials: left.Credentials,
		Timeline:    left.Timeline,
		Series:      left.Series,
	}
	if at >= level.Version09 {
		entry.KeepSeconds = left.KeepSeconds
		entry.EverySeconds = left.EverySeconds
		entry.Keys = keydigest.Of(left.Recipients)
	}
	newest := list[max(len(list)+1-MaxFormerBackups, 0):]
	return append(slices.Clone(newest), entry)
}

// SetBackup is the command that replaces the settings of the backup. It is refused until the
// cluster has reached upgrade level 3 (View.Upgraded), and must not be proposed before then. Unless
// it is refused, the Value of its Result is the version of the topology.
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
	hasOtherName := g.Backup.To != c.Backup.To || g.Backup.Endpoint != c.Backup.Endpoint
	continues := c.Backup.Continues != 0 && c.Backup.Continues == g.Backup.Series
	leavesLocation := hasOtherName && !continues
	if leavesLocation && g.Backup.To != "" && s.Level() >= level.Version08 {
		g.FormerBackups = withFormer(g.FormerBackups, g.Backup, s.Level())
	}
	g.Backup = c.Backup
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// validBackup checks that no group but group 0 has backup settings, and that group 0 has them only
// if the cluster has reached upgrade level 3. Former locations need level 8.
func validBackup(s *View) error {
	for i := range s.Groups {
		g := &s.Groups[i]
		if !g.Backup.IsZero() && (g.ID != wire.MetadataGroup || !s.Upgraded) {
			return fmt.Errorf("group %d has a backup, but is not group 0 of an upgraded cluster", g.ID)
		}
		if len(g.FormerBackups) > 0 && (g.ID != wire.MetadataGroup || s.Level() < level.Version08) {
			return fmt.Errorf("group %d has former backup locations, but is not group 0 at level 8", g.ID)
		}
	}
	return nil
}
