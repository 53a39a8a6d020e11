package ops

import (
	"cmp"
	"fmt"
	"strings"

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
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
		Traits: LongTimeout,
	})
	// SettleLacking ends the warning about them, and returns what it has ended. It deletes nothing.
	SettleLacking = NewCommand[LackingRequest, LackingList](Op{
		Name:   "backup settle writes",
		Action: "settle the writes that only the backup has",
		Rights: Admins,
		Retry:  Idempotent,
		Audit:  LogChange,
		Traits: LongTimeout,
	}).withSubject(lackingText)
	// ShowLeftLives lists the lives that the backup has left, at its present place and at others.
	// Nothing expires in those.
	ShowLeftLives = NewCommand[None, LeftLives](Op{
		Name:   "backup left-lives",
		Action: "list the backup's former timelines",
		Rights: DataReaders,
		Retry:  Read,
		Audit:  Quiet,
	})
)

// LackingRequest selects by a prefix of the life's id, and by name. An empty field selects all.
type LackingRequest struct {
	Life     string `max:"text"`
	Keyspace string `max:"name"`
	// Group, Revision and Time are set after a restore, to those of the state that it has read. The
	// request then settles no writes of another group, or of a later revision.
	Group          wire.GroupID
	Revision, Time int64
	// Place is where that state was read, or "" for the backup's present place. A life may have the
	// same id at several places.
	Place string `max:"text"`
}

// Selects reports whether q selects k.
func (q LackingRequest) Selects(k Lacking) bool {
	return strings.HasPrefix(k.Life, q.Life) && (q.Keyspace == "" || q.Keyspace == k.Keyspace)
}

// lackingText describes a request for the audit log.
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
	// NameTaken says that the cluster has a keyspace of this name. Copies counts the names for a
	// copy of it that are taken too (see CopyName).
	NameTaken bool   `json:"name_taken,omitzero"`
	Copies    uint64 `json:"-"`
	// Superseded is the keyspace's group, if another one has had its name later in that life.
	Superseded wire.GroupID `json:"superseded_group,omitzero"`
	// Uncertain says that the cluster cannot prove to have the writes, but has no proof of a loss.
	Uncertain bool `json:"uncertain,omitzero"`
	// Moved says that the backup has gone on at Place, in a history that the cluster has lost. The
	// nodes have not read that place.
	Moved bool `json:"moved,omitzero"`
}

// Command returns the command that gets k out of the backup. It replaces no keyspace. For a place
// that the nodes have not read, it lists what is there.
func (k Lacking) Command() textutil.Command {
	command := textutil.Command{"flotilla", "keyspace", "restore", k.Keyspace}
	if k.Moved {
		command = textutil.Command{"flotilla", "backup", "list"}
	} else if k.Keyspace == "" {
		command = textutil.Command{"flotilla", "cluster", "restore"}
		k.Place = cmp.Or(k.Place, "PLACE") // that command asks no node where the backup is
	}
	if k.Place != "" {
		command = append(command, "--from", k.Place)
	}
	if k.Endpoint != "" {
		command = append(command, "--s3-endpoint", k.Endpoint)
	}
	command = append(command, "--life", k.Life)

	if k.Superseded != 0 {
		command = append(command, "--group", fmt.Sprint(k.Superseded))
	}
	if k.Superseded != 0 || k.NameTaken {
		command = append(command, "--as", k.CopyName())
	}
	return command
}

// CopyName returns the name under which Command restores k if it cannot take its own.
func (k Lacking) CopyName() string {
	suffix := "-" + k.shortLife()
	if k.Superseded != 0 {
		suffix += fmt.Sprint("-", k.Superseded)
	}
	if k.Copies > 0 {
		suffix += fmt.Sprint("-v", k.Copies+1)
	}
	return withSuffix(k.Keyspace, suffix)
}

func (k Lacking) shortLife() string {
	const lifeDigits = 8
	return k.Life[:min(len(k.Life), lifeDigits)]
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

// FormerPlace is a directory or a bucket, and the latter's endpoint.
type FormerPlace struct{ Place, Endpoint string }

// LeftLives is the result of ShowLeftLives.
type LeftLives struct {
	Lives []LeftLife
	// KnowsAllPlaces says that the backup has had no other places. HasListed says that the present
	// place has answered, or that there is none.
	KnowsAllPlaces, HasListed bool
}

// LeftLife is a life of the backup, and its place. AtPresentPlace says that the backup is still
// there, in a later life.
type LeftLife struct {
	Place          FormerPlace
	Life           string
	AtPresentPlace bool
}
