package serve

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/fair"
	"flotilla/quictransport/pki"
)

// writeTimeOf returns the fixed target of a share's scheduler. It reads the field, because the
// target has an effect only while the real processors are saturated.
func writeTimeOf(share *fair.Share) time.Duration {
	scheduler := reflect.ValueOf(share).Elem().FieldByName("scheduler").Elem()
	target := scheduler.FieldByName("steering").FieldByName("fixed")
	return time.Duration(target.FieldByName("v").Int())
}

func TestBusyWriteTimeReachesTheScheduler(t *testing.T) {
	t.Run("given", func(t *testing.T) { checkWriteTime(t, 17*time.Millisecond, "--etcd-busy-write-time", "17ms") })
	t.Run("derived", func(t *testing.T) { checkWriteTime(t, 0) })
}

// checkWriteTime starts a node with flags, and checks its fixed target.
func checkWriteTime(t *testing.T, want time.Duration, flags ...string) {
	ca, err := pki.CreateCA("test")
	must(t, err)
	bundle, err := ca.IssueNode("test", 1, []string{"127.0.0.1"}, pki.NodeValidity)
	must(t, err)
	tlsDir := t.TempDir()
	must(t, bundle.WriteDir(tlsDir))

	var o options
	read := cmdline.Action(func(_ context.Context, s *cmdline.Settings) error {
		o = readOptions(s)
		return s.Err()
	})
	app := &cli.App{Commands: []*cli.Command{{Name: "serve", Flags: Flags(), Action: read}}}
	base := testenv.PortBlock(t)
	_, err = cmdline.Run(t.Context(), app, append([]string{
		"flotilla", "serve", "--bootstrap",
		"--cluster", "test",
		"--node-id", "1",
		"--tls-dir", tlsDir,
		"--data", t.TempDir(),
		"--listen", fmt.Sprint("127.0.0.1:", base),
		"--http", fmt.Sprint("127.0.0.1:", base+1),
		"--etcd-listen", fmt.Sprint("127.0.0.1:", base+2), "--etcd-tls",
	}, flags...))
	must(t, err)

	n, err := startNode(t.Context(), o, slog.New(slog.DiscardHandler))
	must(t, err)
	defer func() { must(t, n.Kill()) }()
	if got := writeTimeOf(n.Keyspaces.Tenant(0).Share); got != want {
		t.Errorf("the scheduler's target is %v, want %v", got, want)
	}
}
