package ship

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/timeline"
)

// configurer checks and stores the backup's settings. Every node ships to the location, so wrong
// settings must be caught before they are stored. That takes these steps:
//
//  1. It fills in what is omitted, and checks the limits.
//  2. It writes a small test object to the location, and sends a probe to each node that is up.
//  3. Each node reads that object, and writes, lists and deletes an object of its own.
//  4. If all of them succeed, it stores the settings in the catalog.
//
// It accepts a shorter retention without asking. Only the command line first compares the new
// settings with the location's last ones (lastsettings.go).
type configurer struct {
	*local.Node
	heartbeats *timeline.Heartbeats
	registry   *timeline.Registry
	audits     *audits
	prober     prober
	stopper    *stopper
}

// Configure starts or changes the backup of the cluster, or ends it if b is zero. It deletes no
// object. A duration of 0 means the last value for that location, or else the present value, or
// else the default.
//
// If b.Series is 0, the present series continues as long as the location and the keys are
// unchanged. Any other value asks for a new series. A new series in the same folder leaves no gap.
//
// b.Continues and b.Timeline are ignored. The folder is named after the cluster's id, unless that
// folder holds another history, such as a lost cluster's with the same id. The cluster then begins
// a new timeline.
//
// The errors are:
//   - CodeBadRequest for invalid settings.
//   - CodeConflict if a node that is up cannot use the location, or if a directory no longer
//     contains the cluster's backup and b asks for no new series.
//   - CodeUnsafe if b is zero, and the backup is not confirmed to contain all writes that were
//     acknowledged before the call (see ForceStop).
func (c *configurer) Configure(ctx context.Context, b catalog.Backup) error {
	if b.IsZero() {
		return c.stopper.Stop(ctx)
	}
	was, err := settingsBefore(ctx, c.Node, c.heartbeats, b)
	if err != nil {
		return err
	}

	b, err = c.fillInOmitted(ctx, b, was)
	if err != nil {
		return err
	}
	isAnew := b.Series != 0
	b = completeSettings(b, was)
	if err := checkLimits(b); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: err.Error()}
	}
	t, err := c.Open(b)
	if err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: fmt.Sprintf("node %d: %v", c.Host.NodeID(), err)}
	}
	defer t.Close()
	// Skip the probe if the retention only gets shorter. That is the remedy for a full bucket, and
	// a full bucket would fail the probe.
	if onlyShortens(was, b) && !c.heartbeats.IsExcluded(t.Settings) {
		return inside.Admin(c.Host).SetBackup(ctx, b)
	}

	if !isAnew {
		err = c.checkNotEmptied(ctx, t)
	}
	if err == nil {
		err = c.takeLocation(ctx, t, was)
	}
	if err == nil {
		err = c.claimFolder(ctx, t)
	}
	if err != nil {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Detail: fmt.Sprintf("the backup settings were not changed: %v", err),
		}
	}
	// If the series continues, ask for an audit once the new settings are stored.
	if b.Series == was.Series {
		defer c.audits.request(ctx, b.Series)
	}
	return inside.Admin(c.Host).SetBackup(ctx, t.Settings)
}

// settingsBefore returns the present settings, which are about to be replaced by next.
func settingsBefore(
	ctx context.Context,
	n *local.Node,
	beats *timeline.Heartbeats,
	next catalog.Backup,
) (catalog.Backup, error) {
	if err := inside.CatchUp(ctx, n.Host, catalogsync.ModeOf(ctx)); err != nil {
		return catalog.Backup{}, err
	}
	was := n.Host.View().Backup()
	if !was.IsZero() && !contents.IsAt(next, was.To, was.Endpoint) {
		beats.LearnWhoseLocation(ctx, was)
	}
	return was, nil
}

// completeSettings returns the operator's settings b with their defaults, timeline and series
// filled in. was holds the present settings.
func completeSettings(b, was catalog.Backup) catalog.Backup {
	b.KeepSeconds = cmp.Or(b.KeepSeconds, int64(local.DefaultKeep.Seconds()))
	b.EverySeconds = cmp.Or(b.EverySeconds, int64(local.DefaultEvery.Seconds()))
	// b.Timeline names the folder. Keep it while the location stays the same. Otherwise clear it,
	// and takeLocation chooses the folder.
	b.Timeline = ""
	if contents.IsAt(was, b.To, b.Endpoint) {
		b.Timeline = was.Timeline
	}
	// Another spelling of the location begins a series too. takeLocation lets it continue the
	// present one.
	isSpelledAlike := b.To == was.To && b.Endpoint == was.Endpoint
	if b.Series == 0 && isSpelledAlike && slices.Equal(b.Recipients, was.Recipients) {
		b.Series, b.Continues = was.Series, was.Continues
	} else {
		b.Series, b.Continues = local.NewSeries(), 0
	}
	return b
}

// onlyShortens reports whether b equals was, except for a shorter retention and any interval.
func onlyShortens(was, b catalog.Backup) bool {
	shorter := b.KeepSeconds < was.KeepSeconds
	b.KeepSeconds = was.KeepSeconds
	b.EverySeconds = was.EverySeconds
	return shorter && b.Equal(was)
}

func checkLimits(b catalog.Backup) error {
	within := func(seconds int64, minimum time.Duration) bool {
		return int64(minimum.Seconds()) <= seconds && seconds <= int64(local.MaxKeep.Seconds())
	}
	if !within(b.KeepSeconds, local.MinKeep) || !within(b.EverySeconds, local.MinEvery) {
		return fmt.Errorf("the retention must be at least %v, the interval at least %v, and both at most ten years",
			local.MinKeep, local.MinEvery)
	}
	if _, err := catalog.Encode(catalog.SetBackup{Backup: b}); err != nil {
		return fmt.Errorf("a setting is too long, or there are over %d keys", catalog.MaxRecipients)
	}
	return nil
}

// takeLocation checks that the nodes can use the bucket of t, and completes t's settings with what
// only the bucket can tell. was holds the settings before the change.
func (c *configurer) takeLocation(ctx context.Context, t *local.Target, was catalog.Backup) error {
	ctx, cancel := context.WithTimeout(ctx, local.ProbeTimeout)
	defer cancel()
	if err := c.prober.checkOutsideData(t.Settings.To); err != nil {
		return fmt.Errorf("node %d cannot use %s: %w", c.Host.NodeID(), t.Settings.To, err)
	}
	if err := c.prober.prepareIfShared(ctx, t); err != nil {
		return err
	}
	if err := c.prober.probeNodes(ctx, t); err != nil {
		return err
	}

	if local.FolderOf(t.Settings) != local.FolderOf(was) {
		if err := c.registry.ChooseFolder(ctx, t); err != nil {
			return err
		}
	}

	beginsSeries := t.Settings.Series != was.Series
	if beginsSeries && c.prober.isSameFolder(ctx, t, was) {
		t.Settings.Continues = was.Series
	}
	return nil
}

// claimFolder is the last step before the settings of t are stored. It takes over the heartbeat,
// and registers the series. The nodes then compare the folder with their logs, as they do after a
// start.
func (c *configurer) claimFolder(ctx context.Context, t *local.Target) error {
	ctx, cancel := context.WithTimeout(ctx, 2*contents.HeartbeatLapse+local.ProbeTimeout)
	defer cancel()
	if err := c.heartbeats.Claim(ctx, t); err != nil {
		return err
	}
	_, err := c.registry.Register(ctx, t)
	return err
}
