package ops

import (
	"cmp"
	"fmt"
	"strings"

	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

// The commands for the writes that an earlier timeline of the backup has and the cluster lacks, of
// which the finding backup_left_behind warns. A timeline is one history of the cluster in the
// bucket.
var (
	// ShowMissingWrites lists those that the request selects.
	ShowMissingWrites = NewCommand[MissingWritesRequest, MissingWritesList](Op{
		Name:   "backup settle writes --dry-run",
		Action: "list the writes that only the backup has",
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	// SettleMissingWrites ends the warning about them, and returns what it has ended. It deletes
	// nothing.
	SettleMissingWrites = NewCommand[MissingWritesRequest, MissingWritesList](Op{
		Name:   "backup settle writes",
		Action: "settle the writes that only the backup has",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	}).withSubject(missingWritesText)
	// ShowLeftTimelines lists the timelines that the backup has left, at its present location and
	// at others. Nothing expires in those.
	ShowLeftTimelines = NewCommand[None, LeftTimelines](Op{
		Name:   "backup left-lives",
		Action: "list the backup's former timelines",
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
	})
)

// MissingWritesRequest selects by a prefix of the timeline's id, and by name. An empty field
// selects all.
type MissingWritesRequest struct {
	Timeline string `max:"text"`
	Keyspace string `max:"name"`
	// Group, Revision and Time are set after a restore, to those of the state that it has read. The
	// request then settles no writes of another group, or of a later revision.
	Group          wire.GroupID
	Revision, Time int64
	// Location is where that state was read, or "" for the backup's present location. A timeline
	// may have the same id at several locations.
	Location string `max:"text"`
}

// Selects reports whether q selects k.
func (q MissingWritesRequest) Selects(k MissingWrites) bool {
	return strings.HasPrefix(k.Timeline, q.Timeline) && (q.Keyspace == "" || q.Keyspace == k.Keyspace)
}

// missingWritesText describes a request for the audit log.
func missingWritesText(q MissingWritesRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Timeline != "", "life "+q.Timeline)
}

// MissingWritesList has up to MaxGroupsPerRequest keyspaces. More counts those that did not fit.
type MissingWritesList struct {
	Keyspaces []MissingWrites
	More      uint64
}

// MissingWrites is a keyspace whose last writes in an earlier timeline are not in the cluster. If
// Keyspace is empty, that timeline has other changes: of the catalog, or of groups that are not
// keyspaces.
type MissingWrites struct {
	Keyspace string `json:"keyspace,omitzero"`
	Timeline string `json:"life"`
	// Revision and Time describe the last write. Time is in Unix milliseconds.
	Revision int64 `json:"revision,omitzero"`
	Time     int64 `json:"time_ms,omitzero"`
	// Location and Endpoint say where the timeline is, if the backup has moved since.
	Location string `json:"place,omitzero"`
	Endpoint string `json:"endpoint,omitzero"`
	// NameTaken says that the cluster has a keyspace of this name. Copies counts the names for a
	// copy of it that are taken too (see CopyName).
	NameTaken bool   `json:"name_taken,omitzero"`
	Copies    uint64 `json:"-"`
	// Superseded is the keyspace's group, if another one has had its name later in that timeline.
	Superseded wire.GroupID `json:"superseded_group,omitzero"`
	// Uncertain says that the cluster cannot prove to have the writes, but has no proof of a loss.
	Uncertain bool `json:"uncertain,omitzero"`
	// Moved says that the backup has gone on at Location, in a history that the cluster has lost.
	// The nodes have not read that location.
	Moved bool `json:"moved,omitzero"`
}

// Command returns the command that gets k out of the backup. It replaces no keyspace. For a
// location that the nodes have not read, it lists what is there.
func (k MissingWrites) Command() textutil.Command {
	command := textutil.Command{"flotilla", "keyspace", "restore", k.Keyspace}
	if k.Moved {
		command = textutil.Command{"flotilla", "backup", "list"}
	} else if k.Keyspace == "" {
		command = textutil.Command{"flotilla", "cluster", "restore"}
		k.Location = cmp.Or(k.Location, "LOCATION") // that command asks no node where the backup is
	}
	if k.Location != "" {
		command = append(command, "--from", k.Location)
	}
	if k.Endpoint != "" {
		command = append(command, "--s3-endpoint", k.Endpoint)
	}
	command = append(command, "--life", k.Timeline)

	if k.Superseded != 0 {
		command = append(command, "--group", fmt.Sprint(k.Superseded))
	}
	if k.Superseded != 0 || k.NameTaken {
		command = append(command, "--as", k.CopyName())
	}
	return command
}

// CopyName returns the name under which Command restores k if it cannot take its own.
func (k MissingWrites) CopyName() string {
	suffix := "-" + k.shortTimeline()
	if k.Superseded != 0 {
		suffix += fmt.Sprint("-", k.Superseded)
	}
	if k.Copies > 0 {
		suffix += fmt.Sprint("-v", k.Copies+1)
	}
	return withSuffix(k.Keyspace, suffix)
}

func (k MissingWrites) shortTimeline() string {
	const timelineDigits = 8
	return k.Timeline[:min(len(k.Timeline), timelineDigits)]
}

// withSuffix returns a valid name that ends with suffix. A name that is too long loses its middle,
// since tenants often differ only at one end.
func withSuffix(name, suffix string) string {
	const maxName = 63
	if room := maxName - len(suffix); len(name) > room {
		name = name[:room/2] + name[len(name)-room/2:]
	}
	return name + suffix
}

// FormerLocation is a directory or a bucket, and the latter's endpoint.
type FormerLocation struct{ Location, Endpoint string }

// LeftTimelines is the result of ShowLeftTimelines.
type LeftTimelines struct {
	Timelines []LeftTimeline
	// KnowsAllLocations says that the backup has had no other locations. HasListed says that the
	// present location has answered, or that there is none.
	KnowsAllLocations, HasListed bool
}

// LeftTimeline is a timeline of the backup, and its location. AtPresentLocation says that the
// backup is still there, in a later timeline.
type LeftTimeline struct {
	Location          FormerLocation
	Timeline          string
	AtPresentLocation bool
}
