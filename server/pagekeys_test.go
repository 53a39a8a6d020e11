//go:build e2e

package server

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/internal/testutil/testenv"
)

// CheckKeysInBrowser is TestKeysInBrowser. start returns the URL of a new node's page, and a
// connection to its keyspace "default".
func CheckKeysInBrowser(t *testing.T, start func() (string, *grpc.ClientConn)) {
	testenv.RequireProgram(t, *chromium)
	ctx := t.Context()
	page, conn := start()
	const markup = `<img src=x onerror="document.title='run'">`
	for _, pair := range [][2]string{
		{markup + "&key=%", markup},
		{markup + "&key=%", "k8s\x00\xff"},
		{markup + "&key=%", strings.Repeat("ä", 1<<19)},
		{"z\xfe", "a\u202eb"},
	} {
		_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(pair[0]), Value: []byte(pair[1])})
		orFatal(t, err)
	}

	_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(markup), RangeEnd: []byte("=")})
	orFatal(t, err)
	b := openBrowser(t, *chromium)
	b.call("Page.navigate", params{"url": page})
	b.awaitText("more", "All 3 are healthy.")
	b.await(`$("tenants").offsetTop < $("writes").offsetTop`)
	b.eval(`$("keyspaces").querySelector("a").click()`)
	b.awaitText("tenant-events", "ode 1 leads")
	b.awaitText("tenant-backup", "No backup is configured.")
	b.await(`$("tenant-write-time").querySelector(".main") !== null`)
	b.awaitText("prefixes", markup)
	b.awaitText("compact", "flotilla keyspace compact default --revision 5")
	b.awaitText("clients", "<img src=x")
	b.await(`document.querySelector("img") === null`)
	b.await(`getSelection().selectAllChildren($("compact-command")), String(getSelection()).trim() === "flotilla keyspace compact default --revision 5"`)
	b.await(`showCallers({
		slow_requests: [{user: "<img>", host: "::1", port: 1, node: "1", method: "Range", took_us: 2e6, unix_ms: 0, spent: [{phase: "quorum", us: 2e6}]}],
		certificates: [{name: "<img>", ends_unix_ms: 0, connections: 1}],
	}), /<img>.*quorum 2 s/s.test($("slow").innerText) && /expired.*<img>/.test($("expiring").innerText)`)
	b.checkLayoutOf("keyspace", "tenant-name", "default")

	b.eval(`$("tabs").lastChild.click()`)
	b.awaitText("found", markup)
	b.eval(`$("found").querySelector("a").click()`)
	b.awaitText("found", "only the first 32 KiB are shown")
	b.awaitText("found", `k8s\x00\xff`)
	b.await(`$("found").querySelectorAll("pre")[2].innerText.startsWith("<img") && document.querySelector("img") === null`)
	b.checkLayoutOf("key", "tenant-name", "default")
	b.eval(`history.back()`)
	b.awaitText("found", `z\xfe`)
	b.eval(`$("found").querySelectorAll("a")[1].click()`)
	b.awaitText("found", `a\u{202e}b`)

	auth := pb.NewAuthClient(conn)
	_, err = auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"})
	orFatal(t, err)
	_, err = auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	orFatal(t, err)
	_, err = auth.AuthEnable(ctx, &pb.AuthEnableRequest{})
	orFatal(t, err)
	b.eval(`$("tabs").firstChild.click()`)
	b.awaitText("prefix-note", "only to a user who may read all keys")
	b.awaitText("space", "Live data")
	b.awaitText("clients", "127.0.0.1")
	b.await(`!$("overview").textContent.includes("<img")`)
	b.checkLayoutOf("keys-hidden", "tenant-name", "default")
	b.eval(`$("prefix-note").querySelector("a").click()`)
	b.awaitText("found", "Log in as a user")
	b.checkLayoutOf("login", "tenant-name", "default")
	b.eval(`$("name").value = "root"; $("password").value = "secret"; $("login").requestSubmit()`)
	b.awaitText("found", markup)
	b.eval(`$("tabs").firstChild.click()`)
	b.awaitText("prefixes", markup)
	b.eval(`$("prefixes").querySelector("a").click()`)
	b.awaitText("found", "Version 3")
	b.eval(`$("search").requestSubmit()`)
	b.awaitText("found", "2 keys")
	b.eval(`$("user").querySelector("button").click()`)
	b.awaitText("found", "Log in as a user")
}
