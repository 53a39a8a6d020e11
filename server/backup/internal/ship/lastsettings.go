package ship

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/storage"
	"flotilla/server/backup/internal/timeline"
)

// HandleShowLastSettings returns the last settings for the location that q names. New settings can
// expire a year of history, or end the encryption. So `backup configure` compares them with the
// last ones, and takes from those what the operator omitted.
//
// A location is recognized by its contents, which list the series that were stored there. That
// works under any name and in a copy, and it is how Registry.ChooseFolder finds the history on
// which the retention will then act. The settings of such a series come from the catalog, or else
// from the last catalog that was saved at the location. Only a location that shows nothing is
// recognized by its name.

func (c *configurer) HandleShowLastSettings(ctx context.Context, q ops.BackupLocation) (ops.LastSettings, error) {
	if err := inside.CatchUp(ctx, c.Host, catalogsync.ModeOf(ctx)); err != nil {
		return ops.LastSettings{}, err
	}
	view := c.Host.View()
	last, err := c.lastSettingsFor(ctx, view, q)
	latest, _ := lastRemembered(view, func(catalog.Backup) bool { return true })
	inherited := carry.MissingBackup(view)
	last.LatestWasEncrypted = latest.Encrypted || len(inherited.Recipients) > 0
	if last.IsInherited && last.KeepSeconds == 0 {
		// The catalogs that the lost cluster saved there are encrypted.
		last.KeepSeconds, last.EverySeconds = inherited.KeepSeconds, inherited.EverySeconds
	}
	return last, err
}

// fillInOmitted returns b with the retention and the interval that it omits, if they were ever set.
func (c *configurer) fillInOmitted(ctx context.Context, b, was catalog.Backup) (catalog.Backup, error) {
	if b.KeepSeconds != 0 && b.EverySeconds != 0 {
		return b, nil
	}
	last, err := c.HandleShowLastSettings(ctx, ops.LocationOf(b))
	if err != nil {
		return b, err
	}
	return last.FillIn(b, was)
}

// lastSettingsFor returns the last settings for the location that q names.
func (c *configurer) lastSettingsFor(
	ctx context.Context,
	view *catalog.View,
	q ops.BackupLocation,
) (ops.LastSettings, error) {
	isThere := func(b catalog.Backup) bool { return contents.IsAt(b, q.URL, q.Endpoint) }
	byName, isRemembered := lastRemembered(view, isThere)
	if isThere(view.Backup()) {
		byName.IsPresent, byName.GoesOn = true, true
		return byName, nil
	}

	// look may outlast ReadLocation, so it hands its result over through a channel.
	found := make(chan ops.LastSettings, 1)
	look := func(ctx context.Context, t *local.Target, timelines map[wire.ClusterID]contents.FoundTimeline) error {
		found <- cmp.Or(c.lastSettingsAt(ctx, t, timelines), byName)
		return nil
	}
	location := catalog.Backup{To: q.URL, Endpoint: q.Endpoint, Region: q.Region, Credentials: q.Credentials}
	err := c.ReadLocation(ctx, location, timeline.ReachTimeout, look)
	switch {
	case err == nil:
		return <-found, nil
	case errors.Is(err, bucket.ErrLocation):
		return ops.LastSettings{}, nil // Configure refuses such a location, and says why.
	case errors.Is(err, storage.ErrEmpty) || errors.Is(err, fs.ErrNotExist):
		return byName, nil
	case isRemembered:
		byName.GoesOn = true // The location may answer again when it is configured.
		return byName, nil
	}
	return ops.LastSettings{}, &wire.Error{Code: wire.CodeConflict, Detail: err.Error()}
}

// lastSettingsAt returns the last settings for the location t, which contains timelines. They are
// zero if none of the timelines concerns this cluster.
func (c *configurer) lastSettingsAt(
	ctx context.Context,
	t *local.Target,
	timelines map[wire.ClusterID]contents.FoundTimeline,
) ops.LastSettings {
	timeline, goesOn := c.registry.FindOwnTimeline(ctx, timelines)
	if !goesOn {
		timeline = c.lastNamesake(ctx, t, timelines)
	}
	if timeline.Began == 0 {
		return ops.LastSettings{}
	}

	view := c.Host.View()
	wentThere := func(b catalog.Backup) bool { return slices.Contains(timeline.Series, b.Series) }
	last, _ := lastRemembered(view, wentThere)
	saved := savedSettings(ctx, t.Bucket, timeline.ID)
	if last.KeepSeconds == 0 {
		last = saved
	}
	// The location may be a copy, which was made before the retention of its series was shortened.
	last.KeepSeconds = max(last.KeepSeconds, saved.KeepSeconds)
	last.IsPresent = wentThere(view.Backup()) && !isCopy(t.Settings, view.Backup())
	last.GoesOn = goesOn
	last.IsInherited = slices.ContainsFunc(view.Missing(), func(m catalog.Missing) bool {
		return m.Name == property.Backup
	})
	return last
}

// lastRemembered returns the latest of the present and the former settings that match.
func lastRemembered(view *catalog.View, matches func(catalog.Backup) bool) (_ ops.LastSettings, found bool) {
	if present := view.Backup(); !present.IsZero() && matches(present) {
		return ops.LastSettingsOf(present), true
	}
	for _, f := range slices.Backward(view.FormerBackups()) {
		if matches(catalog.Backup{To: f.To, Endpoint: f.Endpoint, Series: f.Series}) {
			return ops.LastSettings{
				KeepSeconds:  f.KeepSeconds,
				EverySeconds: f.EverySeconds,
				Encrypted:    f.Keys != "",
				Keys:         f.Keys,
			}, true
		}
	}
	return ops.LastSettings{}, false
}

// lastNamesake returns the timeline with the latest series among the ones with this cluster's id or
// name, or zero. A restored cluster keeps only its name.
func (c *configurer) lastNamesake(
	ctx context.Context,
	t *local.Target,
	timelines map[wire.ClusterID]contents.FoundTimeline,
) (last contents.FoundTimeline) {
	name := c.Host.View().Identity.ClusterName
	for _, timeline := range timelines {
		isLater := timeline.Latest.Time > last.Latest.Time
		if isLater && (timeline.Cluster == c.Cluster() || timeline.Name(ctx, t.Bucket) == name) {
			last = timeline
		}
	}
	return last
}

// savedSettings returns the settings in the last catalog that was saved in a timeline. The nodes
// hold no private key, so an encrypted catalog shows only that it is encrypted. A missing or
// damaged one yields zero and no error, because it must not stop the command that would repair it.
func savedSettings(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) ops.LastSettings {
	r := contents.NewReader(b, timeline)
	newest, found, err := r.NewestSnapshot(ctx, wire.MetadataGroup)
	if err != nil || !found {
		return ops.LastSettings{}
	}
	saved, err := r.ReadCatalog(ctx, newest)
	if err != nil {
		return ops.LastSettings{Encrypted: errors.Is(err, contents.ErrKey)}
	}
	return ops.LastSettingsOf(saved.Backup())
}

// isCopy reports whether two locations with the same series are copies, and not two names for one
// location. It writes nothing, so it cannot tell apart buckets that differ only in their endpoint.
func isCopy(a, b catalog.Backup) bool {
	if bucket.IsS3(a.To) || bucket.IsS3(b.To) {
		return !contents.IsAt(a, b.To, a.Endpoint)
	}
	first, errFirst := os.Stat(contents.BucketLocationOf(a).Canonical())
	second, errSecond := os.Stat(contents.BucketLocationOf(b).Canonical())
	return errFirst != nil || errSecond != nil || !os.SameFile(first, second)
}
