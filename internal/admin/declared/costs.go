package declared

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/internal/tenant/retention"
	"flotilla/server/survey"
)

// warningSet collects the warnings of a plan, so that one which applies to a thousand keyspaces is
// given once.
type warningSet struct {
	// texts are the distinct warnings about keyspaces, in order. keyspaces maps each to the
	// keyspaces that it applies to.
	texts     []string
	keyspaces map[string][]string
	// cluster has the warnings about the whole cluster.
	cluster []string
}

// add adds a warning about a keyspace, or about the cluster if keyspace is empty. It ignores an
// empty text.
func (w *warningSet) add(keyspace, text string) {
	if w.keyspaces == nil {
		w.keyspaces = map[string][]string{}
	}
	switch {
	case text == "":
		return
	case keyspace == "":
		w.cluster = append(w.cluster, "cluster: "+text)
		return
	case w.keyspaces[text] == nil:
		w.texts = append(w.texts, text)
	}
	w.keyspaces[text] = append(w.keyspaces[text], keyspace)
}

func (w *warningSet) sentences() []string {
	all := w.cluster
	for _, text := range w.texts {
		all = append(all, survey.Names("keyspace", w.keyspaces[text])+": "+text)
	}
	return all
}

// toggleEffects has the warning for each change of "open" and "suspended". A key is the field and
// its new value. Auth is etcd's own authentication with users and passwords.
var toggleEffects = map[string]string{
	"open true":       "while Auth is off, callers without a certificate may read and change all keys, and lock others out by switching Auth on",
	"open false":      "while Auth is off, callers without a certificate are locked out, even with a password",
	"suspended true":  "all clients are locked out",
	"suspended false": "the suspension ends, and clients are let in again",
}

// costlySettings are the settings whose change can have a cost. A cost is something that the
// operator gives up: redundancy, history, or auditing. A plan lists its costs, so that they can be
// confirmed before it is carried out.
var costlySettings = map[string]struct {
	// mayCost reports whether a change to this value can have a cost, if the current value is
	// unknown.
	mayCost func(value string) bool
	// cost says what a change gives up, or returns "". settingCost has already replaced "default"
	// in the change's From and To by the cluster's value.
	cost func(Change) string
}{
	"replication":   {isAnyValue, replicationCost},
	"read-replicas": {isAnyValue, readReplicasCost},
	"compaction":    {isNotOff, compactionCost},
	"replace-after": {isOff, replaceAfterCost},
	"audit-writes":  {isOff, auditWritesCost},
}

func isAnyValue(string) bool     { return true }
func isOff(value string) bool    { return strings.TrimSpace(value) == "off" }
func isNotOff(value string) bool { return !isOff(value) }

// settingCost says what a change of a setting gives up, or returns "". A keyspace with the value
// "default" uses the cluster's value. before and after have the cluster's values before and after
// the plan.
func settingCost(c Change, before, after map[string]string) string {
	if c.From == "default" {
		c.From = before[c.Field]
	}
	if c.To == "default" {
		c.To = after[c.Field]
	}
	if setting, costly := costlySettings[c.Field]; costly {
		return setting.cost(c)
	}
	return ""
}

func replicationCost(c Change) string {
	from, _ := strconv.Atoi(c.From)
	to, _ := strconv.Atoi(c.To)
	if to >= from {
		return ""
	}
	return fmt.Sprintf("replication falls from %d to %d, so %s", from, to, faultTolerance(to))
}

func readReplicasCost(c Change) string {
	from, _ := strconv.Atoi(c.From)
	to, _ := strconv.Atoi(c.To)
	if to >= from {
		return ""
	}
	return fmt.Sprintf("read replicas fall from %d to %d", from, to)
}

func replaceAfterCost(c Change) string {
	if c.To != "off" {
		return ""
	}
	return "the replicas of a dead node are no longer replaced after " + c.From +
		", so its groups stay under-replicated until you remove it"
}

func auditWritesCost(c Change) string {
	if c.To != "off" {
		return ""
	}
	return "the audit log no longer records writes"
}

// MayCost reports whether any setting in f can have a cost. It is for callers that cannot get the
// current values from the cluster.
func (f File) MayCost() bool {
	return mayCost(f.Cluster.Settings) ||
		slices.ContainsFunc(f.Keyspaces, func(k Keyspace) bool { return mayCost(k.Settings) })
}

func mayCost(settings map[string]string) bool {
	for name, value := range settings {
		if setting, costly := costlySettings[name]; costly && setting.mayCost(value) {
			return true
		}
	}
	return false
}

// faultTolerance says how many failures a group with this many voters does not survive.
func faultTolerance(voters int) string {
	switch voters {
	case 1:
		return "the failure of one node stops the service, and the loss of one disk loses data"
	case 2:
		return "the failure of one node loses the quorum"
	}
	return fmt.Sprintf("the failure of %d nodes loses the quorum", (voters+1)/2)
}

// compactionCost says which history a change of the setting "compaction" discards.
func compactionCost(c Change) string {
	if retention.Inherits(c.To) && c.From != c.To {
		return "compaction then follows the nodes' --etcd-auto-compaction-retention, which discards older history if it is set"
	}
	// Parse fails for an inherited value, and returns the zero Policy, which keeps everything. That
	// is assumed because the nodes' flags, which would decide, are unknown here.
	earlier, _ := retention.Parse(c.From)
	next, _ := retention.Parse(c.To)
	if !next.KeepsLess(earlier) {
		return ""
	}
	who := "it"
	if c.Keyspace == "" {
		who = "each keyspace without a value of its own"
	}
	return fmt.Sprintf("compaction changes from %s to %s, so %s keeps only %s: older history is discarded for good",
		retention.WithUnit(c.From), retention.WithUnit(c.To), who, next.Kept())
}

// newSettingRisk returns a warning if c gives a new keyspace fewer voters than the cluster's
// setting "replication" does, or only one voter. It returns "" for any other change.
func newSettingRisk(c Change, cluster map[string]string) string {
	usual, _ := strconv.Atoi(cluster[c.Field])
	voters, err := strconv.Atoi(c.To)
	if c.Field == "replication" && err == nil && (voters < usual || voters == 1) {
		return fmt.Sprintf("replication is %d, so %s", voters, faultTolerance(voters))
	}
	return ""
}
