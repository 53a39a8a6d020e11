package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"filippo.io/age"

	"flotilla/catalog"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Target is the destination of a backup: its settings, with the bucket opened and the keys parsed.
type Target struct {
	Settings catalog.Backup
	// TimelineID names the timeline's folder in the bucket.
	TimelineID wire.ClusterID
	Cluster    wire.ClusterID
	Bucket     bucket.Bucket
	Recipients []age.Recipient
	// ForkMarked is true once this node stored the marker which says that the folder holds another
	// history than the cluster's disks.
	ForkMarked bool
	// Registered is true once the bucket announces this timeline, or if it need not (see
	// timeline.Registry.EnsureRegistered).
	Registered bool
	// announced is records.SortedUpTo.Announced, as read after the last upload of a pack.
	announced int64
}

// checkedBucket is a bucket that stores and deletes only while check returns nil.
type checkedBucket struct {
	bucket.Bucket
	check func(context.Context) error
}

// checkedEnd is an empty reader, which fails if its function does.
type checkedEnd func() error

// Open returns a target for the settings b, which the caller must close. Its folder is named after
// b.Timeline, or after the cluster's id if that is empty. Open makes no request to the bucket.
func (n *Node) Open(b catalog.Backup) (t *Target, err error) {
	t = &Target{Settings: b, Cluster: n.Cluster(), TimelineID: n.Cluster()}
	if timeline, ok := records.ParseID(b.Timeline); ok {
		t.TimelineID = timeline
	} else if b.Timeline != "" {
		return nil, fmt.Errorf("%.64q is not the id of a backup timeline (see `flotilla backup lives`)", b.Timeline)
	}
	if len(b.Recipients) > 0 {
		//lint:ignore SA1019 The replacement refuses X25519 keys, to which existing backups are encrypted.
		t.Recipients, err = age.ParseRecipients(strings.NewReader(strings.Join(b.Recipients, "\n")))
		if err != nil {
			// The error does not quote the key, which might be a private one.
			return nil, errors.New("an encryption key is not an age public key, which begins with age1")
		}
		// Try the keys now, so that a set which age refuses is reported before anything is
		// uploaded.
		if _, err := age.Encrypt(io.Discard, t.Recipients...); err != nil {
			return nil, fmt.Errorf("the keys to encrypt to: %w", err)
		}
	}

	t.Bucket, err = bucket.OpenWithNames(contents.BucketLocationOf(b), &n.Requests, inside.Host(n.Host).Names().Bucket)
	if err != nil {
		return nil, err
	}
	return t, nil
}

// Keep returns the retention period.
func (t *Target) Keep() time.Duration { return time.Duration(t.Settings.KeepSeconds) * time.Second }

// Writer returns a writer for an object of this timeline, which encrypts to the target's keys.
func (t *Target) Writer() records.ObjectWriter {
	return records.ObjectWriter{Recipients: t.Recipients, Index: records.Index{Cluster: t.TimelineID}}
}

// Close closes the bucket. t may be nil.
func (t *Target) Close() {
	if t != nil {
		t.Bucket.Close()
	}
}

// Reader returns a new reader of the target's folder.
func (t *Target) Reader() *contents.Reader { return contents.NewReader(t.Bucket, t.TimelineID) }

// WithCheck returns a copy of t that changes the bucket only while check accepts t.
func (t *Target) WithCheck(check func(context.Context, *Target) error) *Target {
	checked := *t
	checked.Bucket = checkedBucket{t.Bucket, func(ctx context.Context) error { return check(ctx, t) }}
	return &checked
}

// WithoutCheck returns b without the check that Target.WithCheck added, if any.
func WithoutCheck(b bucket.Bucket) bucket.Bucket {
	if checked, wraps := b.(checkedBucket); wraps {
		return checked.Bucket
	}
	return b
}

// Put implements bucket.Bucket. A large upload can outlast a whole recovery, so Put checks again at
// the end of r, where an error still keeps the object from appearing.
func (b checkedBucket) Put(ctx context.Context, key string, r io.Reader) error {
	if err := b.check(ctx); err != nil {
		return err
	}
	return b.Bucket.Put(ctx, key, io.MultiReader(r, checkedEnd(func() error { return b.check(ctx) })))
}

// Delete implements bucket.Bucket.
func (b checkedBucket) Delete(ctx context.Context, keys []string) error {
	if err := b.check(ctx); err != nil {
		return err
	}
	return b.Bucket.Delete(ctx, keys)
}

// Read implements io.Reader.
func (check checkedEnd) Read([]byte) (int, error) {
	if err := check(); err != nil {
		return 0, err
	}
	return 0, io.EOF
}
