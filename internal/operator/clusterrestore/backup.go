package clusterrestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"flotilla/internal/admin/revisions"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

// A restore makes a new cluster from what is left of a lost one. Its sources are data directories,
// archive files, and the continuous backup. This file adds the backup, after the other sources have
// been opened.
//
// A backup can hold several timelines, which are separate histories of a cluster. Log positions of
// different timelines cannot be compared, so all sources must belong to one timeline. The other
// timelines matter only for their revisions: clients may have seen those, so a restored keyspace
// must continue above them. s.history collects the revisions, and s.notes the remarks for the
// operator.

// addConfiguredBackup adds the backup that is configured in the newest catalog of the other
// sources. That configuration has the backup's location in its field To.
func (s *sources) addConfiguredBackup(ctx context.Context, q *Request) error {
	b := s.withBestCatalog().Catalog.Backup()
	if b.IsZero() {
		return nil
	} else if q.WithoutBackup {
		s.notes = append(s.notes, fmt.Sprintf("the backup at %s was not read, and may have later writes", b.To))
		return nil
	}
	// Complete the request's description of the bucket from the catalog.
	q.Backup = keyspacerestore.Locate(q.Backup, b)
	err := s.addBackup(ctx, q, b.To)
	// Any other error means that the backup cannot be read. ErrBackup tells the caller that it may
	// restore without the backup.
	if err == nil || errors.Is(err, ErrTimelines) || errors.Is(err, ErrMismatch) || ctx.Err() != nil {
		return err
	}
	return fmt.Errorf("%w: %s: %w", ErrBackup, b.To, err)
}

// addBackup adds the backup at location, a URL or a directory, as a source. The request may choose
// a timeline, through the field Timeline or Cluster of q.Backup. Otherwise addBackup uses the
// timeline that the other sources belong to, and refuses if a later timeline exists.
func (s *sources) addBackup(ctx context.Context, q *Request, location string) (err error) {
	access := q.Backup
	access.URL = location
	if !bucket.IsS3(location) {
		access.URL, err = filepath.Abs(location)
		if err != nil {
			return err
		}
	}

	timelines, err := backup.Timelines(ctx, access.Location)
	if err != nil {
		return err
	}

	sourcesTimeline := s.timelineOfOpenSources()
	if sourcesTimeline != "" && access.Timeline == "" && access.Cluster == "" {
		if later := laterTimelines(timelines, sourcesTimeline); len(later) > 0 {
			return fmt.Errorf("%w: the other sources belong to timeline %s, after which %s has %s",
				ErrTimelines, sourcesTimeline, access.URL, describeTimelines(later))
		}
		access.Timeline = sourcesTimeline
	}

	r, err := backup.Open(ctx, access)
	if err != nil {
		return err
	}
	// The logs of two timelines cannot be compared.
	if sourcesTimeline != "" && sourcesTimeline != r.Timeline() {
		r.Close()
		return fmt.Errorf("%w: the backup is read from timeline %s, but the other sources belong to timeline %s",
			ErrMismatch, r.Timeline(), sourcesTimeline)
	}

	// A dry run reads no keyspace, so it would not notice a missing object.
	r.SetThorough(q.DryRun)

	// Describe the cluster as the backup has it at the time q.At, or its latest state if q.At is
	// zero. On success, cluster owns r and closes it. After a failure, s.add returns err.
	cluster, err := r.Saved(ctx, q.At)
	if err != nil {
		r.Close()
	}
	if err := s.add(cluster, err); err != nil {
		return err
	}

	s.backup, s.timeline, s.history = access.URL, r.Timeline(), map[string][]revisions.Seen{}
	if err := s.addHistory(ctx, r); err != nil {
		return err
	}
	s.noteOtherTimelines(timelines)
	return s.addLaterHistory(ctx, access, laterTimelines(timelines, s.timeline))
}

// timelineOfOpenSources returns the id of the timeline that the sources opened so far were backed
// up in. It returns "" if there are none, or their catalog names no backup.
func (s *sources) timelineOfOpenSources() string {
	if len(s.all) == 0 {
		return ""
	}
	c := s.withBestCatalog()
	if c.Anonymous {
		return c.Catalog.Backup().Timeline
	}
	if b := c.Catalog.Backup(); !b.IsZero() {
		// A timeline is named after the cluster's id, unless the catalog gives it another name.
		return cmp.Or(b.Timeline, c.ID.String())
	}
	return ""
}

// laterTimelines returns the timelines that may continue the timeline own: they began after it, and
// have the same cluster name or id. timelines is sorted oldest first.
func laterTimelines(timelines []backup.Timeline, own string) []backup.Timeline {
	i := slices.IndexFunc(timelines, func(l backup.Timeline) bool { return l.ID == own })
	if i < 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(timelines[i+1:]), func(l backup.Timeline) bool {
		return l.Name != timelines[i].Name && l.Cluster != timelines[i].Cluster
	})
}

func describeTimelines(timelines []backup.Timeline) string {
	var all []string
	for _, l := range timelines {
		all = append(all, fmt.Sprintf("%s (%s to %s)", l.ID, l.Began.Format(time.RFC3339), l.Last.Format(time.RFC3339)))
	}
	return strings.Join(all, ", ")
}

// noteOtherTimelines tells the operator which timeline was used, if the cluster has several.
func (s *sources) noteOtherTimelines(timelines []backup.Timeline) {
	i := slices.IndexFunc(timelines, func(l backup.Timeline) bool { return l.ID == s.timeline })
	if i < 0 {
		return
	}
	others := slices.DeleteFunc(slices.Clone(timelines), func(l backup.Timeline) bool {
		return l.ID == s.timeline || l.Name != timelines[i].Name
	})
	if len(others) > 0 {
		s.notes = append(s.notes, fmt.Sprintf("the data comes from timeline %s of the backup, not from %s",
			describeTimelines(timelines[i:i+1]), describeTimelines(others)))
	}
}

// addHistory adds to s.history the last revisions that r has for each keyspace name.
func (s *sources) addHistory(ctx context.Context, r *backup.Reader) error {
	// The empty name selects all keyspaces.
	last, err := r.LastRevisions(ctx, "")
	for name, seen := range last {
		s.history[name] = append(s.history[name], seen...)
	}
	return err
}

// addLaterHistory adds the revisions of later timelines, because clients may have seen those too.
func (s *sources) addLaterHistory(ctx context.Context, source backup.Source, later []backup.Timeline) error {
	for _, l := range later {
		source.Timeline, source.Cluster = l.ID, ""
		r, err := backup.Open(ctx, source)
		if err == nil {
			err = s.addHistory(ctx, r)
			r.Close()
		}
		if err != nil {
			return fmt.Errorf("list the revisions of timeline %s: %w", l.ID, err)
		}
	}
	return nil
}
