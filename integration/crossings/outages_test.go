//go:build integration

package crossings

import (
	"os"
	"path/filepath"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/server/backup"
)

// moveBackupTo configures the backup at a location.
func (a *accidentSite) moveBackupTo(path string) error {
	a.addBucket(path)
	err := a.try(callFor((*client.Client).ConfigureBackup, catalog.Backup{To: path}))
	if err == nil && path != a.bucket {
		a.bucket, a.bucketAway = path, false
	}
	return err
}

func (a *accidentSite) moveBackup() error {
	defer time.Sleep(shipRound)
	return a.moveBackupTo(filepath.Join(mustValue(os.MkdirTemp(a.scratch, "bucket-")), "bucket"))
}

func (a *accidentSite) hasBucket() bool {
	_, err := os.Stat(a.bucket)
	return err == nil && !a.bucketAway
}

func (a *accidentSite) beginOutage() {
	a.must(os.Rename(a.bucket, a.bucket+".away"))
	a.bucketAway = true
}

// endOutage brings the bucket back, if it is away.
func (a *accidentSite) endOutage() {
	// A `backup configure` during the outage may have made a new one in its place.
	if _, err := os.Stat(a.bucket); a.bucketAway && err != nil {
		a.must(os.Rename(a.bucket+".away", a.bucket))
	}
	a.bucketAway = false
}

// clockStep is more than the backup's default retention.
const clockStep = backup.DefaultKeep + 10*24*time.Hour

// stepClocks moves the wall clocks of all running nodes, as a wrong time server does. The nodes
// then run until they have looked for what has expired.
func (a *accidentSite) stepClocks(by time.Duration) {
	a.note("by %v", by)
	a.clockError.Add(int64(by))
	if settings := a.view().Backup(); !settings.IsZero() {
		// A change of the settings begins the schedule of the retention anew.
		settings.Series, settings.KeepSeconds = 0, int64(backup.DefaultKeep.Seconds())+int64(len(a.history))
		_ = a.try(callFor((*client.Client).ConfigureBackup, settings))
	}
	time.Sleep(firstMaintenance)
}

// bootWithWrongClocks is stepClocks across a restart of all nodes. The test sleeps while none runs,
// which no node can tell from a step. So this also reaches what does not read probe.Node.WallClock.
func (a *accidentSite) bootWithWrongClocks() {
	running := a.cluster.Running()
	a.stop(running...)
	time.Sleep(clockStep)
	a.start(running...)
	time.Sleep(firstMaintenance)
}

var backupAccidents = []accident{
	{"bucket fails", whenever(6, (*accidentSite).hasBucket), (*accidentSite).beginOutage},
	{"bucket returns", whenever(6, func(a *accidentSite) bool { return a.bucketAway }), (*accidentSite).endOutage},
	{"the backup moves", func(a *accidentSite) int {
		return weightIf(a.runs(), weightIf(a.hasBucket(), 2)+weightIf(a.bucketAway, 10))
	}, func(a *accidentSite) { _ = a.moveBackup() }},
	// A cluster that was founded again then finds the backup of its former timeline there.
	{
		"backup configure",
		whenever(20, func(a *accidentSite) bool { return a.runs() && a.hasBucket() && a.view().Backup().IsZero() }),
		func(a *accidentSite) { _ = a.moveBackupTo(a.bucket) },
	},
	{"the clocks step", whenever(1, isRunning), func(a *accidentSite) {
		a.stepClocks(oneOf(a.crossing, clockStep, -clockStep))
	}},
	// The certificates of a link would expire.
	{
		"boot with wrong clocks",
		whenever(1, func(a *accidentSite) bool { return a.peer == nil && a.runs() }),
		(*accidentSite).bootWithWrongClocks,
	},
}
