package bucket

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"slices"
	"strconv"
	"strings"

	"github.com/minio/minio-go/v7"

	"flotilla/server/backup/internal/storage"
)

// isArchived reports whether the server refuses to deliver an object because it is archived.
func isArchived(err error) bool { return minio.ToErrorResponse(err).Code == "InvalidObjectState" }

// maxRulesBytes is the most that is read of the lifecycle rules. S3 allows 1,000 rules.
const maxRulesBytes = 4 << 20

// rulesKey is the key of a context's *bytes.Buffer, into which checkingTransport copies the answer.
// The S3 client's own type for a rule has room for only one transition, and for no rule of Google.
type rulesKey struct{}

// rule is a lifecycle rule, in the form of S3 or in that of Google's XML API.
type rule struct {
	ID, Status, Prefix string
	Filter             struct {
		filter
		And filter
	}
	Expiration, AllVersionsExpiration struct{ Days, Date string }
	Transition                        []struct{ StorageClass storage.Class }
	NoncurrentVersionExpiration       struct{ NoncurrentDays, NewerNoncurrentVersions int }

	// Google has only these two fields. All its storage classes can be read directly.
	Action    struct{ Delete *struct{} }
	Condition googleCondition
}

type filter struct {
	Prefix string
	Tag    []struct{ Key string }

	ObjectSizeGreaterThan, ObjectSizeLessThan int64
}

// googleCondition has those conditions of a rule that can rule out the objects of a backup. An
// object must meet all of them.
type googleCondition struct {
	IsLive                                        string
	NumberOfNewerVersions                         int
	DaysSinceNoncurrentTime, NoncurrentTimeBefore string
	DaysSinceCustomTime, CustomTimeBefore         string
	Prefixes                                      []string `xml:"MatchesPrefix>Prefix"`
}

var _ storage.RuleReader = (*s3)(nil)

// HarmfulRules implements storage.RuleReader. It returns the S3 bucket's lifecycle rules that would
// delete objects below folder, or move them to an archive from which they cannot be read directly.
func (b *s3) HarmfulRules(ctx context.Context, folder string) (harmful []storage.Rule, _ error) {
	rules, err := b.lifecycleRules(ctx)
	for _, r := range rules {
		if r.Action.Delete != nil && r.Condition.appliesBelow(b.prefix+folder) {
			harmful = append(harmful, storage.Rule{ID: r.ID})
		} else if (r.expires() || r.archives()) && r.appliesBelow(b.prefix+folder) {
			harmful = append(harmful, storage.Rule{ID: r.ID, Archives: r.archives()})
		}
	}
	return harmful, err
}

func (b *s3) lifecycleRules(ctx context.Context) ([]rule, error) {
	var document bytes.Buffer
	err := b.do(ctx, func() error {
		_, err := b.client.GetBucketLifecycle(context.WithValue(ctx, rulesKey{}, &document), b.name)
		return err
	})
	if minio.ToErrorResponse(err).Code == "NoSuchLifecycleConfiguration" {
		return nil, nil
	} else if err != nil {
		return nil, explain(err)
	}
	var config struct{ Rule []rule }
	if err := xml.Unmarshal(document.Bytes(), &config); err != nil {
		return nil, err
	}
	return config.Rule, nil
}

// noncurrentDays returns after how many days r expires every noncurrent version below a folder. It
// returns 0 if r spares any.
func (r *rule) noncurrentDays(folder string) int {
	covers := func(prefix string) bool { return strings.HasPrefix(folder, prefix) }
	if c := r.Condition; r.Action.Delete != nil {
		if c.NumberOfNewerVersions > 0 || (len(c.Prefixes) > 0 && !slices.ContainsFunc(c.Prefixes, covers)) {
			return 0
		}
		days, _ := strconv.Atoi(c.DaysSinceNoncurrentTime)
		return days
	}

	and, expiration := r.Filter.And, r.NoncurrentVersionExpiration
	sparesSome := expiration.NewerNoncurrentVersions > 0 || and.limitsSize() || r.Filter.limitsSize()
	if sparesSome || !r.appliesBelow(folder) || !covers(cmp.Or(and.Prefix, r.Filter.Prefix, r.Prefix)) {
		return 0
	}
	return expiration.NoncurrentDays
}

func (f filter) limitsSize() bool { return f.ObjectSizeGreaterThan > 0 || f.ObjectSizeLessThan > 0 }

func (r *rule) expires() bool {
	isSet := func(days string) bool { return days != "" && days != "0" }
	return isSet(r.Expiration.Days) || r.Expiration.Date != "" || isSet(r.AllVersionsExpiration.Days)
}

func (r *rule) archives() bool {
	for _, t := range r.Transition {
		if t.StorageClass == storage.Glacier || t.StorageClass == storage.DeepArchive {
			return true
		}
	}
	return false
}

// appliesBelow reports whether a rule of S3 applies to any objects that Put may store below a
// folder. Those objects have no tags, so a rule that asks for a tag does not apply. They can have
// any size, so a rule's conditions on the size are ignored.
func (r *rule) appliesBelow(folder string) bool {
	prefix := cmp.Or(r.Filter.And.Prefix, r.Filter.Prefix, r.Prefix)
	tags := slices.Concat(r.Filter.Tag, r.Filter.And.Tag)
	hasTag := slices.ContainsFunc(tags, func(tag struct{ Key string }) bool { return tag.Key != "" })
	return r.Status == "Enabled" && overlaps(prefix, folder) && !hasTag
}

// appliesBelow is the same for a rule of Google, and for current objects. Put sets no custom time.
func (c *googleCondition) appliesBelow(folder string) bool {
	onlyOldVersions := strings.EqualFold(c.IsLive, "false") || c.NumberOfNewerVersions > 0 ||
		c.DaysSinceNoncurrentTime != "" || c.NoncurrentTimeBefore != ""
	needsCustomTime := c.DaysSinceCustomTime != "" || c.CustomTimeBefore != ""
	inFolder := len(c.Prefixes) == 0 ||
		slices.ContainsFunc(c.Prefixes, func(prefix string) bool { return overlaps(prefix, folder) })
	return inFolder && !onlyOldVersions && !needsCustomTime
}

// overlaps reports whether a key can begin with both prefix and folder.
func overlaps(prefix, folder string) bool {
	return strings.HasPrefix(folder, prefix) || strings.HasPrefix(prefix, folder)
}
