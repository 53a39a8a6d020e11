package bucket

import (
	"cmp"
	"context"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/lifecycle"

	"flotilla/server/backup/internal/storage"
)

// isArchived reports whether the server refuses to deliver an object because it is archived.
func isArchived(err error) bool { return minio.ToErrorResponse(err).Code == "InvalidObjectState" }

// HarmfulRules implements storage.RuleReader. It returns the S3 bucket's lifecycle rules that would
// delete objects below folder, or move them to an archive from which they cannot be read directly.
func (b *s3) HarmfulRules(ctx context.Context, folder string) (harmful []storage.Rule, _ error) {
	var config *lifecycle.Configuration
	err := b.do(ctx, func() (err error) {
		config, err = b.client.GetBucketLifecycle(ctx, b.name)
		return err
	})
	if minio.ToErrorResponse(err).Code == "NoSuchLifecycleConfiguration" {
		return nil, nil
	} else if err != nil {
		return nil, explain(err)
	}

	for _, r := range config.Rules {
		expires := r.Expiration.Days != 0 || !r.Expiration.Date.IsZero() || r.AllVersionsExpiration.Days != 0
		class := storage.Class(r.Transition.StorageClass)
		archives := class == storage.Glacier || class == storage.DeepArchive
		if (expires || archives) && appliesBelow(&r, b.prefix+folder) {
			harmful = append(harmful, storage.Rule{ID: r.ID, Archives: archives})
		}
	}
	return harmful, nil
}

// appliesBelow reports whether a rule applies to any objects that Put may store below a folder.
// Those objects have no tags, so a rule that asks for a tag does not apply. They can have any size,
// so a rule's conditions on the size are ignored.
func appliesBelow(r *lifecycle.Rule, folder string) bool {
	filter := &r.RuleFilter
	prefix := cmp.Or(filter.And.Prefix, filter.Prefix, r.Prefix)
	overlaps := strings.HasPrefix(folder, prefix) || strings.HasPrefix(prefix, folder)
	return r.Status == "Enabled" && overlaps && filter.Tag.IsEmpty() && len(filter.And.Tags) == 0
}
