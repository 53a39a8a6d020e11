package ops

import (
	"strings"

	"flotilla/internal/format/level"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

// The commands for the writes that an earlier life of the backup has and the cluster lacks, of
// which the finding backup_left_behind warns. A life is one history of the cluster in the bucket.
var (
	// ShowLacking lists those that the request selects.
	ShowLacking = NewCommand[LackingRequest, LackingList](Op{
		Name:   "backup settle writes --dry-run",
		Action: "list the writes that only the backup has",
		Level:  level.Base,
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	}).inPart(partRow[LackingRequest, LackingList]{part: backupPart})
	// SettleLacking ends the warning about them, and returns what it has ended. It deletes nothing.
	SettleLacking = NewCommand[LackingRequest, LackingList](Op{
		Name:   "backup settle writes",
		Action: "settle the writes that only the backup has",
		Level:  level.Base,
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	}).inPart(partRow[LackingRequest, LackingList]{part: backupPart, subject: lackingText})
)

// LackingRequest selects by a prefix of the life's id, and by name. An empty field selects all.
type LackingRequest struct {
	Life     string `max:"text"`
	Keyspace string `max:"name"`
	// Group and Revision are set after a restore, to the state that it has read. The request then
	// settles no writes of another group, or of a later revision.
	Group    wire.GroupID
	Revision int64
}

// Selects reports whether q selects k.
func (q LackingRequest) Selects(k Lacking) bool {
	return strings.HasPrefix(k.Life, q.Life) && (q.Keyspace == "" || q.Keyspace == k.Keyspace)
}

func lackingText(q LackingRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Life != "", "life "+q.Life)
}

// LackingList has up to MaxGroupsPerRequest keyspaces. More counts those that did not fit.
type LackingList struct {
	Keyspaces []Lacking
	More      uint64
}

// Lacking is a keyspace whose last writes in an earlier life are not in the cluster. If Keyspace is
// empty, that life has other changes: of the catalog, or of groups that are not keyspaces.
type Lacking struct {
	Keyspace string `json:"keyspace,omitzero"`
	Life     string `json:"life"`
	// Revision and Time describe the last write. Time is in Unix milliseconds.
	Revision int64 `json:"revision,omitzero"`
	Time     int64 `json:"time_ms,omitzero"`
	// Place and Endpoint say where the life is, if the backup has moved since.
	Place    string `json:"place,omitzero"`
	Endpoint string `json:"endpoint,omitzero"`
	// NameTaken says that the cluster has a keyspace of this name.
	NameTaken bool `json:"name_taken,omitzero"`
}

// Command returns the command that gets k out of the backup. It replaces no keyspace.
func (k Lacking) Command() textutil.Command {
	const maxName, lifeDigits = 63, 8
	shortLife := k.Life[:min(len(k.Life), lifeDigits)]
	command := textutil.Command{"flotilla", "keyspace", "restore", k.Keyspace}
	if k.Keyspace == "" {
		command = textutil.Command{"flotilla", "backup", "assemble", "life-" + shortLife + ".snap"}
	}
	if k.Place != "" {
		command = append(command, "--from", k.Place)
	}
	if k.Endpoint != "" {
		command = append(command, "--s3-endpoint", k.Endpoint)
	}
	command = append(command, "--life", k.Life)
	if k.NameTaken {
		// A name that is too long loses its middle, since tenants often differ only at one end.
		suffix := "-" + shortLife
		name := k.Keyspace
		if room := maxName - len(suffix); len(name) > room {
			name = name[:room/2] + name[len(name)-room/2:]
		}
		command = append(command, "--as", name+suffix)
	}
	return command
}
