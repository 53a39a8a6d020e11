package server

import (
	"context"
	"fmt"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/status/bundle"
)

// onLinks makes a handler of a method of Config.Links.
func onLinks[Request, Reply any](
	do func(ops.Links, context.Context, Request) (Reply, error),
) func(context.Context, *task, Request) (Reply, error) {
	return func(ctx context.Context, t *task, q Request) (none Reply, _ error) {
		if links := t.conn.server.cfg.Links; links != nil {
			return do(links, ctx, q)
		}
		return none, badRequest("this program cannot follow a source: ask a node of `flotilla serve`")
	}
}

// withSourceLost is onLinks for a promotion, whatever the request says. A planned switch must not
// be repeated by the client.
func withSourceLost(
	do func(ops.Links, context.Context, ops.SwitchRequest) (ops.Switchover, error),
) func(context.Context, *task, ops.SwitchRequest) (ops.Switchover, error) {
	return func(ctx context.Context, t *task, q ops.SwitchRequest) (ops.Switchover, error) {
		q.SourceLost = true
		return onLinks(do)(ctx, t, q)
	}
}

// onStandby makes a handler of a method of Config.Standby.
func onStandby[Request, Reply any](
	do func(ops.Standbys, context.Context, Request) (Reply, error),
) func(context.Context, *task, Request) (Reply, error) {
	return func(ctx context.Context, t *task, q Request) (none Reply, _ error) {
		if standby := t.conn.server.cfg.Standby; standby != nil {
			return do(standby, ctx, q)
		}
		return none, badRequest("this program cannot be a standby: ask a node of `flotilla serve`")
	}
}

// follow makes the first copy of a new keyspace at this node.
func follow(ctx context.Context, t *task, q ops.FollowRequest) (ops.Followed, error) {
	if n, isNode := t.conn.server.host.(node); isNode {
		if _, exists := n.host.View().Keyspace(q.Keyspace); !exists {
			if err := t.checkTakesReplicas(); err != nil {
				return ops.Followed{}, err
			}
		}
	}
	return onLinks(ops.Links.Follow)(ctx, t, q)
}

// afterLinkCheck guards an operation that stops a keyspace. In the middle of a switch, nobody would
// be left to lift the fence of its source.
func afterLinkCheck(
	check func(ops.Links, context.Context, string) error,
	do func(context.Context, *task) error,
) func(context.Context, *task) error {
	return func(ctx context.Context, t *task) error {
		if links := t.conn.server.cfg.Links; links != nil {
			if err := check(links, ctx, t.keyspace.Name); err != nil {
				return err
			}
		}
		return do(ctx, t)
	}
}

// followText leaves out what precedes an @, which may be a password in a refused URL.
func followText(q ops.FollowRequest) (keyspace, target string) {
	from := strings.Join(q.Source.Endpoints, ",")
	target = fmt.Sprintf("from %.1024s", bundle.Redact(from[strings.LastIndex(from, "@")+1:]))
	target += textIf(q.Source.Credentials != "", fmt.Sprintf(" --credentials %.512s", q.Source.Credentials))
	return q.Keyspace, target + textIf(q.Source.Forward, " --forward") + textIf(q.Anew, " --anew") +
		textIf(q.Quota != 0, fmt.Sprint(" --quota ", q.Quota))
}

func standbyText(q catalog.Standby) (keyspace, target string) {
	if q.IsZero() {
		return "", "none"
	}
	_, target = followText(ops.FollowRequest{Source: ops.Source{Endpoints: q.Of, Credentials: q.Credentials}})
	return "", target + textIf(len(q.Keyspaces) > 0, fmt.Sprint(" keyspaces ", q.Keyspaces)) +
		textIf(len(q.Except) > 0, fmt.Sprint(" except ", q.Except))
}

func compareText(q ops.CompareRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Hash, "--hash")
}

func switchText(q ops.SwitchRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Rehearsed || q.Failover, " --all") + textIf(q.SourceLost, " --source-lost") +
		textIf(q.Bump != 0, fmt.Sprint(" --bump-revision ", q.Bump)) + textIf(q.IgnoreWriters, " --ignore-writers") +
		textIf(q.QuietMS != 0, fmt.Sprint(" --quiet-period ", time.Duration(q.QuietMS)*time.Millisecond))
}

func finishText(q ops.FinishRequest) (keyspace, target string) {
	return q.Keyspace, textIf(q.Force, "--force")
}

func textIf(wanted bool, text string) string {
	if wanted {
		return text
	}
	return ""
}
