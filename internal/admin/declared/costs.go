package declared

import (
	"fmt"
	"strconv"

	"flotilla/internal/tenant/retention"
	"flotilla/server/survey"
)

// warningSet collects warnings, so that one which applies to a thousand keyspaces is given once.
type warningSet struct {
	texts     []string
	keyspaces map[string][]string
	cluster   []string
}

// add ignores an empty text.
func (n *warningSet) add(keyspace, text string) {
	if n.keyspaces == nil {
		n.keyspaces = map[string][]string{}
	}
	switch {
	case text == "":
		return
	case keyspace == "":
		n.cluster = append(n.cluster, "cluster: "+text)
		return
	case n.keyspaces[text] == nil:
		n.texts = append(n.texts, text)
	}
	n.keyspaces[text] = append(n.keyspaces[text], keyspace)
}

func (n *warningSet) sentences() []string {
	all := n.cluster
	for _, text := range n.texts {
		all = append(all, survey.Names("keyspace", n.keyspaces[text])+": "+text)
	}
	return all
}

var toggleEffects = map[string]string{
	"open true":       "while Auth is off, callers without a certificate may read and change all keys",
	"open false":      "while Auth is off, callers without a certificate are locked out, even with a password",
	"suspended true":  "all clients are locked out",
	"suspended false": "the suspension ends, and clients are let in again",
}

// settingCost says what a change of a setting gives up, or returns "". before and after are the settings of the cluster.
func settingCost(c Change, before, after map[string]string) string {
	if c.From == "default" {
		c.From = before[c.Field]
	}
	if c.To == "default" {
		c.To = after[c.Field]
	}
	from, _ := strconv.Atoi(c.From)
	to, _ := strconv.Atoi(c.To)
	switch {
	case c.Field == "replication" && to < from && to == 1:
		return fmt.Sprintf("replication falls from %d to 1, so the loss of one disk loses data", from)
	case c.Field == "replication" && to < from:
		return fmt.Sprintf("replication falls from %d to %d, so the quorum is lost once %d of the voters fail", from, to, (to+1)/2)
	case c.Field == "read-replicas" && to < from:
		return fmt.Sprintf("read replicas fall from %d to %d", from, to)
	case c.Field == "replace-after" && c.To == "off":
		return "the replicas of a dead node are no longer replaced, so its groups stay under-replicated until you remove it"
	case c.Field == "audit-writes" && c.To == "off":
		return "the audit log no longer records writes"
	case c.Field == "compaction" && retention.Inherits(c.To) && c.From != c.To:
		return "compaction then follows the nodes' --etcd-auto-compaction-retention, which discards older history if it is set"
	case c.Field == "compaction" && retention.Loss("", c.From, c.To, "") != "":
		return fmt.Sprintf("compaction changes from %s to %s, so older history is discarded for good", c.From, c.To)
	}
	return ""
}
