package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"flotilla/catalog"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// An operator gives the backup its settings, such as the bucket, the encryption keys and the
// retention. Every node ships to the bucket, so wrong settings must be found before they are
// stored. Configure therefore goes through these steps:
//
//  1. It fills in what is omitted, and checks the limits.
//  2. It writes a small test object to the bucket, and sends a probe to each node that is up.
//  3. Each node reads that object, and writes, lists and deletes an object of its own.
//  4. If all of them succeed, Configure stores the settings in the catalog.
//
// The command line has compared them with the last settings for that location before (see
// lastsettings.go). Configure itself asks nobody, and takes a shorter retention as given.

// Defaults and limits of two settings. Keep is the retention, which is how far back a restore can
// go. Every is the longest interval between saves, catalog.Backup.EverySeconds.
const (
	DefaultKeep  = 30 * 24 * time.Hour
	DefaultEvery = time.Hour
	// MinKeep and MinEvery are small enough for experiments. MaxKeep is the upper limit of both the
	// retention and the interval.
	MinKeep  = time.Minute
	MinEvery = 10 * time.Second
	MaxKeep  = 10 * 365 * 24 * time.Hour
)

// bucketLocationOf returns what is needed to connect to the bucket of b. In contrast,
// backupLocationOf identifies the backup's folder, and serves to tell whether two settings use the
// same one.
func bucketLocationOf(b catalog.Backup) bucket.Location {
	return bucket.Location{
		URL:         b.To,
		Endpoint:    b.Endpoint,
		Region:      b.Region,
		Credentials: b.Credentials,
	}
}

// open returns a target for the settings: the bucket, the cluster's folder in it (t.timelineID),
// and the keys to encrypt to. The folder is named after the id in b.Life, or after the cluster's id
// if b.Life is empty. open makes no request to the bucket.
func (n *Node) open(b catalog.Backup) (t *target, err error) {
	t = &target{settings: b, cluster: n.cluster(), timelineID: n.cluster()}
	if timeline, ok := records.ParseID(b.Timeline); ok {
		t.timelineID = timeline
	} else if b.Timeline != "" {
		return nil, fmt.Errorf("%.64q is not the id of a backup timeline (see `flotilla backup lives`)", b.Timeline)
	}
	if len(b.Recipients) > 0 {
		//lint:ignore SA1019 The replacement refuses X25519 keys, to which existing backups are encrypted.
		t.recipients, err = age.ParseRecipients(strings.NewReader(strings.Join(b.Recipients, "\n")))
		if err != nil {
			// The error does not quote the key, which might be a private one.
			return nil, errors.New("an encryption key is not an age public key, which begins with age1")
		}
		// Try the keys now, so that a set which age refuses is reported before anything is shipped.
		if _, err := age.Encrypt(io.Discard, t.recipients...); err != nil {
			return nil, fmt.Errorf("the keys to encrypt to: %w", err)
		}
	}

	t.bucket, err = bucket.OpenWithNames(bucketLocationOf(b), &n.requests, inside.Host(n.host).Names().Bucket)
	if err != nil {
		return nil, err
	}
	return t, nil
}

// configurer checks and stores the backup's settings.
type configurer struct {
	*Node
	heartbeats *heartbeats
	registry   *Registry
	audits     *audits
	prober     prober
	stopper    *stopper
}

// Configure starts or changes the backup of the cluster, or ends it if b is zero. The objects in
// the bucket stay. A duration of 0 keeps its last value for that location, or else its present one,
// or else gets its default.
//
// A series is a run of the backup with one location and one set of encryption keys (Recipients).
// Each series begins with a new base, which is a full copy, of every keyspace. If b.Series is 0,
// the present series continues as long as location and keys are unchanged. Any other value asks for
// a new series. A series in the same folder leaves no gap. b.Continues is ignored.
//
// A timeline is one history of the cluster, and has its own folder in the bucket. b.Life is
// ignored. The folder is named after the cluster's id, unless that folder holds another history,
// such as that of a lost cluster with the same id. The cluster then gets a new folder.
//
// Every node that is up must be able to use the bucket, or the error has CodeConflict. So it has
// for a directory that has lost the cluster's backup, unless b asks for a new series. Wrong
// settings are CodeBadRequest. The end of the backup is refused with CodeUnsafe unless the backup
// has all writes that were acknowledged before the call (see ForceStop).
func (c *configurer) Configure(ctx context.Context, b catalog.Backup) error {
	if b.IsZero() {
		return c.stopper.stopAfter(ctx, c.stopper.awaitAllShipped)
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
	t, err := c.open(b)
	if err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Detail: fmt.Sprintf("node %d: %v", c.host.NodeID(), err)}
	}
	defer t.close()
	// Skip the probe if the retention only gets shorter. That is the remedy for a full bucket, and
	// a full bucket would fail the probe.
	if onlyShortens(was, b) && !c.heartbeats.isExcluded(t.settings) {
		return inside.Admin(c.host).SetBackup(ctx, b)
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
	// If the series continues, ask the nodes for an audit once the new settings are stored. An
	// audit checks that the bucket has all that was uploaded.
	if b.Series == was.Series {
		defer c.audits.request(ctx, b.Series)
	}
	return inside.Admin(c.host).SetBackup(ctx, t.settings)
}

// settingsBefore returns the present settings, which are about to be replaced by next.
func settingsBefore(ctx context.Context, n *Node, beats *heartbeats, next catalog.Backup) (catalog.Backup, error) {
	// Reading the settings brings the local catalog up to date.
	if _, err := n.host.Admin().Settings(ctx); err != nil {
		return catalog.Backup{}, err
	}
	was := n.host.View().Backup()
	if !was.IsZero() && !isAt(next, was.To, was.Endpoint) {
		beats.learnWhoseLocation(ctx, was)
	}
	return was, nil
}

// completeSettings returns the operator's settings b with their defaults, timeline and series
// filled in. was holds the present settings.
func completeSettings(b, was catalog.Backup) catalog.Backup {
	b.KeepSeconds = cmp.Or(b.KeepSeconds, int64(DefaultKeep.Seconds()))
	b.EverySeconds = cmp.Or(b.EverySeconds, int64(DefaultEvery.Seconds()))
	// b.Life names the folder. Keep it while the location stays the same. Otherwise clear it, and
	// takeLocation chooses the folder.
	b.Timeline = ""
	if isAt(was, b.To, b.Endpoint) {
		b.Timeline = was.Timeline
	}
	// Another spelling begins a series too. takeLocation lets it continue the present one.
	isSpelledAlike := b.To == was.To && b.Endpoint == was.Endpoint
	if b.Series == 0 && isSpelledAlike && slices.Equal(b.Recipients, was.Recipients) {
		b.Series, b.Continues = was.Series, was.Continues
	} else {
		b.Series, b.Continues = newSeries(), 0
	}
	return b
}

// onlyShortens reports whether b has a shorter retention than was, and is otherwise equal to it. A
// difference in the interval is ignored.
func onlyShortens(was, b catalog.Backup) bool {
	shorter := b.KeepSeconds < was.KeepSeconds
	b.KeepSeconds = was.KeepSeconds
	b.EverySeconds = was.EverySeconds
	return shorter && b.Equal(was)
}

func checkLimits(b catalog.Backup) error {
	within := func(seconds int64, minimum time.Duration) bool {
		return int64(minimum.Seconds()) <= seconds && seconds <= int64(MaxKeep.Seconds())
	}
	if !within(b.KeepSeconds, MinKeep) || !within(b.EverySeconds, MinEvery) {
		return fmt.Errorf("the retention must be from %v to ten years, and the interval from %v", MinKeep, MinEvery)
	}
	if _, err := catalog.Encode(catalog.SetBackup{Backup: b}); err != nil {
		return fmt.Errorf("a setting is too long, or there are over %d keys", catalog.MaxRecipients)
	}
	return nil
}

// takeLocation checks that the nodes can use the bucket of t, and completes t's settings with what
// only the bucket can tell. was holds the settings before the change.
func (c *configurer) takeLocation(ctx context.Context, t *target, was catalog.Backup) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := c.prober.checkOutsideData(t.settings.To); err != nil {
		return fmt.Errorf("node %d cannot use %s: %w", c.host.NodeID(), t.settings.To, err)
	}
	if err := c.prober.prepareIfShared(ctx, t); err != nil {
		return err
	}
	if err := c.prober.probeNodes(ctx, t); err != nil {
		return err
	}

	if backupLocationOf(t.settings) != backupLocationOf(was) {
		if err := c.registry.chooseFolder(ctx, t); err != nil {
			return err
		}
	}

	beginsSeries := t.settings.Series != was.Series
	if beginsSeries && c.prober.isSameFolder(ctx, t, was) {
		t.settings.Continues = was.Series
	}
	return nil
}

// claimFolder is the last step before the settings of t are stored. It takes over the heartbeat, and
// registers the series. The nodes then compare the folder with their logs, as they do after a start.
func (c *configurer) claimFolder(ctx context.Context, t *target) error {
	ctx, cancel := context.WithTimeout(ctx, 2*heartbeatLapse+probeTimeout)
	defer cancel()
	if err := c.heartbeats.claim(ctx, t); err != nil {
		return err
	}
	_, err := c.registry.register(ctx, t)
	return err
}
