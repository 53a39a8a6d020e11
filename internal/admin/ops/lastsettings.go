package ops

import (
	"cmp"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/format/keydigest"
	"flotilla/raft/wire"
)

// ShowLastSettings returns the last settings of the backup at a location, with which `backup
// configure` compares the new ones. It makes a node read that location, so it needs the same
// rights.
var ShowLastSettings = NewCommand[BackupLocation, LastSettings](Op{
	Name:   "backup last-settings",
	Action: "read the last settings of the backup at a location",
	Rights: Admins,
	Retry:  Read,
	Audit:  Quiet,
	Traits: LongTimeout,
})

// BackupChange is the value of ConfigureBackup, as JSON.
type BackupChange struct {
	catalog.Backup
	// Force lets zero settings end a backup that may lack acknowledged writes.
	Force bool `json:"force,omitzero"`
}

// LocationOf returns the request of ShowLastSettings for the location of b.
func LocationOf(b catalog.Backup) BackupLocation {
	return BackupLocation{URL: b.To, Endpoint: b.Endpoint, Region: b.Region, Credentials: b.Credentials}
}

// LastSettings is the result of ShowLastSettings. It has no settings for a location that has had no
// backup of this cluster, nor of one with its name.
type LastSettings struct {
	// KeepSeconds and EverySeconds are 0 if they are not known.
	KeepSeconds, EverySeconds int64
	// Keys is the result of keydigest.Of. It is empty if the keys are not known.
	Encrypted bool
	Keys      string `max:"text"`

	// IsPresent says that the backup goes to this location now.
	IsPresent bool
	// GoesOn says that a backup to this location would continue the history there, and so let it
	// expire. Otherwise it would begin in another folder.
	GoesOn bool
	// IsInherited says that this cluster was restored, and has yet to get its backup back.
	IsInherited bool
	// LatestWasEncrypted is about the cluster's latest backup at any location, also one that has
	// stopped, or that a restore has left out.
	LatestWasEncrypted bool
}

// LastSettingsOf returns the fields that the settings b determine.
func LastSettingsOf(b catalog.Backup) LastSettings {
	return LastSettings{
		KeepSeconds:  b.KeepSeconds,
		EverySeconds: b.EverySeconds,
		Encrypted:    len(b.Recipients) > 0,
		Keys:         keydigest.Of(b.Recipients),
	}
}

// FillIn returns next with the retention and the interval that it omits: those of its location, or
// else those of the present settings. They stay 0 if neither has any. FillIn refuses to guess the
// retention of a history that a shorter one would delete.
func (last LastSettings) FillIn(next, present catalog.Backup) (catalog.Backup, error) {
	if next.KeepSeconds == 0 && last.KeepSeconds == 0 && last.GoesOn {
		return next, &wire.Error{Code: wire.CodeUnsafe, Detail: fmt.Sprintf(
			"the last retention at %s is not known, and a shorter one would delete history: give --keep", next.To)}
	}
	next.KeepSeconds = cmp.Or(next.KeepSeconds, last.KeepSeconds, present.KeepSeconds)
	next.EverySeconds = cmp.Or(next.EverySeconds, last.EverySeconds, present.EverySeconds)
	return next, nil
}
