package ops

import (
	"fmt"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/textutil"
)

// followText leaves out what precedes an @, which may be a password in a refused URL.
func followText(q FollowRequest) (keyspace, target string) {
	from := strings.Join(q.Source.Endpoints, ",")
	target = fmt.Sprintf("from %.1024s", textutil.Redact(from[strings.LastIndex(from, "@")+1:]))
	target += textIf(q.Source.Credentials != "", fmt.Sprintf(" --credentials %.512s", q.Source.Credentials))
	return q.Keyspace, target + textIf(q.Source.Forward, " --forward") + textIf(q.Anew, " --anew") +
		textIf(q.Quota != 0, fmt.Sprint(" --quota ", q.Quota))
}

func standbyText(q catalog.Standby) (keyspace, target string) {
	if q.IsZero() {
		return "", "none"
	}
	_, target = followText(FollowRequest{Source: Source{Endpoints: q.Of, Credentials: q.Credentials}})
	return "", target + textIf(len(q.Keyspaces) > 0, fmt.Sprint(" keyspaces ", q.Keyspaces)) +
		textIf(len(q.Except) > 0, fmt.Sprint(" except ", q.Except))
}

func compareText(q CompareRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Hash, "--hash")
}

func switchText(q SwitchRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Rehearsed || q.Failover, " --all") + textIf(q.SourceLost, " --source-lost") +
		textIf(q.Bump != 0, fmt.Sprint(" --bump-revision ", q.Bump)) + textIf(q.IgnoreWriters, " --ignore-writers") +
		textIf(q.QuietMS != 0, fmt.Sprint(" --quiet-period ", time.Duration(q.QuietMS)*time.Millisecond))
}

func finishText(q FinishRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Force, "--force")
}

func livesText(q Lives) (keyspace, target string) { return "", strings.Join(q.IDs, ",") }

func savedGroupText(q SavedGroup) (keyspace, target string) {
	return "", fmt.Sprintf("group %d", q.Group)
}

func textIf(wanted bool, text string) string {
	if wanted {
		return text
	}
	return ""
}
