package ship

import (
	"context"
	"fmt"

	"flotilla/internal/util/phrase"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/storage"
)

// The owner of a bucket can give it lifecycle rules, which act on objects of a certain age. They
// can take objects away from the backup in two ways:
//
//   - A rule expires an object. The object is then missing from the listing, whether or not the
//     bucket keeps versions.
//   - A rule archives an object, by moving it to a cold storage class. The object is listed as
//     usual, but cannot be read (see archivesearch.go).
//
// An audit counts both as lost, and the newest state of the group is shipped again. But the earlier
// states cannot be shipped again, and the rule will take the new objects too. So `flotilla status`
// warns for as long as such a rule or an archived object exists.

// lifecycleReport lists the harmful lifecycle rules and the archived objects that an audit found.
type lifecycleReport struct {
	// rules are the rules that harm the backup. It is also empty if the nodes may not read the
	// bucket's rules.
	rules []storage.Rule
	// archived names the groups with archived objects, sorted.
	archived []string
}

// LifecycleWarning returns the warning about the bucket's lifecycle rules, and the step that it
// advises. found is false if this node's last audit found nothing to warn of.
func (a *audits) LifecycleWarning() (text phrase.Phrase, next phrase.Step, found bool) {
	switch r := a.lifecycle.Load(); {
	case r == nil:
	case len(r.rules) > 0:
		verb := "expires"
		if r.rules[0].Archives {
			verb = "archives"
		}
		text = phrase.Of("the bucket's lifecycle rule %s %s objects that a restore needs",
			fmt.Sprintf("%.64q", r.rules[0].ID), verb)
		next = phrase.Next("remove_rule", "remove that rule, or exclude the backup's prefix from it; "+
			"then run `flotilla backup configure`")
		return text, next, true
	case len(r.archived) > 0:
		text = phrase.Of("the bucket has archived objects that are needed to restore %s",
			contents.AbbreviateNames(r.archived))
		next = phrase.Next("restore_objects", "stop what archives them, restore them in the bucket, and copy them "+
			"to the class STANDARD; then run `flotilla backup configure`")
		return text, next, true
	}
	return text, next, false
}

// harmfulRules returns the bucket's rules that harm the backup. It returns none if they cannot be
// read. That is no error, because the right to read them is optional, and some servers do not
// support rules.
func harmfulRules(ctx context.Context, t *local.Target) []storage.Rule {
	b, hasRules := local.WithoutCheck(t.Bucket).(storage.RuleReader)
	if !hasRules {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, local.ProbeTimeout)
	defer cancel()
	rules, _ := b.HarmfulRules(ctx, t.TimelineID.String()+"/")
	return rules
}
