package ops

import (
	"fmt"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/textutil"
)

// The functions in this file describe a request for the audit log. Each returns the keyspace that
// the request is about, and its arguments as they would appear on a command line.

// followText describes a request to follow a source. It drops everything in the endpoints before an
// @, which may be a password in a refused URL.
func followText(q FollowRequest) (keyspace, target string) {
	from := strings.Join(q.Source.Endpoints, ",")
	target = fmt.Sprintf("from %.1024s", textutil.Redact(from[strings.LastIndex(from, "@")+1:]))
	target += textIf(q.Source.Credentials != "", fmt.Sprintf(" --credentials %.512s", q.Source.Credentials))
	target += textIf(q.Source.Forward, " --forward")
	target += textIf(q.Anew, " --anew")
	target += textIf(q.Quota != 0, fmt.Sprint(" --quota ", q.Quota))
	return q.Keyspace, target
}

// standbyText describes a declaration of a standby.
func standbyText(q catalog.Standby) (keyspace, target string) {
	if q.IsZero() {
		return "", "none"
	}
	_, target = followText(FollowRequest{Source: Source{Endpoints: q.Of, Credentials: q.Credentials}})
	target += textIf(len(q.Keyspaces) > 0, fmt.Sprint(" keyspaces ", q.Keyspaces))
	target += textIf(len(q.Except) > 0, fmt.Sprint(" except ", q.Except))
	return "", target
}

// compareText describes a request to compare a keyspace with its source.
func compareText(q CompareRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Hash, "--hash")
}

// switchText describes a switch or a promotion.
func switchText(q SwitchRequest) (keyspace, target string) {
	target = textIf(q.Rehearsed || q.Failover, " --all")
	target += textIf(q.SourceLost, " --source-lost")
	target += textIf(q.Bump != 0, fmt.Sprint(" --bump-revision ", q.Bump))
	target += textIf(q.IgnoreWriters, " --ignore-writers")
	target += textIf(q.QuietMS != 0, fmt.Sprint(" --quiet-period ", time.Duration(q.QuietMS)*time.Millisecond))
	return q.Keyspace, target
}

// finishText describes a request to end a link.
func finishText(q FinishRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Force, "--force")
}

// timelinesText describes a request to settle timelines of the backup.
func timelinesText(q Timelines) (keyspace, target string) { return "", strings.Join(q.IDs, ",") }

// savedGroupText describes a request to restore a group.
func savedGroupText(q SavedGroup) (keyspace, target string) {
	return "", fmt.Sprintf("group %d", q.Group)
}

func textIf(wanted bool, text string) string {
	if wanted {
		return text
	}
	return ""
}
