package ops

import (
	"context"

	"flotilla/internal/util/inner"
	"flotilla/raft/wire"
)

// BackupPlace is the place that the operator has named with `cluster recover --from`. The zero
// value means the place in the cluster's settings.
type BackupPlace struct {
	URL      string `max:"text"`
	Endpoint string `max:"text"`
	Region   string `max:"text"`
	// Credentials is the path of a file, or a keyword. No secret is sent.
	Credentials string `max:"text"`
	// Lives are the cluster's lives as the command sees them there. One name can lead to different
	// directories at two machines, and two names to one, so a node recognizes the place by these.
	Lives []SeenLife `max:"groups"`
}

// SeenLife says when a life began, and when it was last written to, in Unix milliseconds.
type SeenLife struct {
	ID          string `max:"text"`
	Began, Last int64
}

// ReviewBackupAt is ReviewBackup of all that recoveries have lost, at a given place. It is a
// command of its own because only an administrator may make a node read a place.
var ReviewBackupAt = NewCommand[BackupPlace, BackupReview](Op{
	Name:   "backup review --from",
	Action: "compare the backup",
	Rights: Admins,
	Retry:  Read,
	Audit:  Quiet,
	Traits: LongTimeout,
}).inPart(partRow[BackupPlace, BackupReview]{part: backupPart})

// IsNamed reports whether the operator has named a place.
func (p BackupPlace) IsNamed() bool { return p.URL != "" }

// PlacedBackup has the methods of a *backup.Shipper that compare the backup with the survivors,
// with the place as a further argument. The released methods call them with the zero place.
type PlacedBackup struct {
	Compare         func(context.Context, BackupPlace, []Remains) (BackupComparison, error)
	Review          func(_ context.Context, _ BackupPlace, keyspace string) (BackupReview, error)
	Settle          func(_ context.Context, _ BackupPlace, lives []string) error
	PrepareRecovery func(_ context.Context, _ BackupPlace, _ wire.GroupID, keptUpTo wire.Index) (bool, error)
}

// Placed returns the PlacedBackup of b, which a Shipper has, and any value that embeds one. For
// another value it fails, because that would read the wrong place.
func Placed(b BackupRecovery) (*PlacedBackup, error) {
	holder, isShipper := b.(inner.Holder[PlacedBackup])
	if !isShipper {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Detail: "this program cannot read a backup that --from names"}
	}
	return inner.Of(holder), nil
}

// BackupAt returns b as it compares with place. That is b itself unless the operator has named one.
func BackupAt(b BackupRecovery, place BackupPlace) (BackupRecovery, error) {
	if !place.IsNamed() {
		return b, nil
	}
	placed, err := Placed(b)
	if err != nil {
		return nil, err
	}
	return backupAt{BackupRecovery: b, placed: placed, place: place}, nil
}

// backupAt replaces the methods of a BackupRecovery that depend on the place.
type backupAt struct {
	BackupRecovery
	placed *PlacedBackup
	place  BackupPlace
}

func (b backupAt) Compare(ctx context.Context, remains []Remains) (BackupComparison, error) {
	return b.placed.Compare(ctx, b.place, remains)
}

func (b backupAt) Review(ctx context.Context, keyspace string) (BackupReview, error) {
	return b.placed.Review(ctx, b.place, keyspace)
}

func (b backupAt) Settle(ctx context.Context, lives []string) error {
	return b.placed.Settle(ctx, b.place, lives)
}
