//go:build e2e

package server

import (
	"context"
	"flag"
	"fmt"
	"math"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

var (
	chromium = flag.String("browser", "chromium", "the Chromium that TestPageInBrowser runs")
	pictures = flag.String("pictures", "", "the directory in which TestPageInBrowser leaves screenshots")
	warmUp   = flag.Duration("warm-up", 0, "how long TestPageInBrowser writes before it looks; 2m fills the charts")
)

func TestPageInBrowser(t *testing.T) {
	testenv.RequireProgram(t, *chromium)
	const huge = wire.MaxNodeID - 2
	// first, so that its check for leaks runs last
	plain := newCluster(t, newBackend(1), 1, defaultLimits()).nodes[0]
	f, locked := newRealCluster(t, 1, 2, 3, 4, 5), newRealCluster(t, huge)
	f.start(Config{}, 1, 2, 3, 4, 5)
	locked.start(Config{Token: []byte("secret")}, huge)
	b := openBrowser(t, *chromium)
	f.await(1, protocol.Healthy)
	stop := f.write()
	defer stop()

	time.Sleep(*warmUp)

	b.call("Page.navigate", params{"url": f.Nodes[3].web.URL})
	b.awaitText("counts", "7 / 7")
	b.await(`parseInt($("writes").querySelector("b").innerText) > 0 && $("latency").querySelector(".main") !== null`)
	b.await(`$("paths").innerText.match(/s · [\d.]+% lost/g)?.length === 5 * 4`)
	b.checkLayout("healthy", "Healthy")
	b.eval(`$("nodes").querySelector("a").click()`)
	b.awaitText("pulse", "live from node 1")

	stop()
	f.degrade()
	f.Kill(5)
	defer f.write()()

	time.Sleep(*warmUp / 20)
	b.awaitText("groups", "5 · down")
	b.awaitText("groups", "2 · out of service")
	b.awaitText("findings", "checksum mismatch in <table>")
	b.awaitText("findings", "certificate of node 2 expires")
	b.await(`$("findings").querySelector("a").href.includes("/docs/troubleshooting.md#")`)
	b.await(`$("nodes").querySelector("dd.warn:last-child") !== null`)
	b.checkLayout("degraded", "Degraded")

	f.Kill(3)
	f.Kill(4)
	time.Sleep(*warmUp / 20)
	f.await(1, protocol.Unavailable, "nodes 3, 4, 5")
	b.eval("poll()")
	b.awaitText("counts", "2 / 5")
	b.awaitText("findings", "Nodes 3, 4 and 5 are down, so")
	b.awaitText("findings", "may be the one that is cut off")
	b.awaitText("findings", "cluster recover --gone 3,4,5")
	b.eval(`$("findings").querySelector("button").click()`)
	b.awaitText("findings", "No contact with nodes 3, 4, 5")
	b.checkLayout("no-quorum", "Unavailable")
	f.Nodes[1].web.Close()
	b.eval("poll()")
	b.checkLayout("no-answer", "No answer")
	b.await(`getComputedStyle($("details")).opacity < 1`)

	b.call("Page.navigate", params{"url": locked.Nodes[huge].web.URL})
	b.awaitText("verdict", "Token needed")
	b.eval(`$("token").value = "secret"; $("ask").requestSubmit()`)
	b.awaitText("nodes", "Node "+huge.String())
	b.await(`document.querySelector(".leads") === null`)
	b.eval(`$("unfold").click()`)
	b.await(fmt.Sprintf(`document.querySelector(".leads").innerText === "%d"`, huge))
	b.checkLayout("large-id", "Healthy")

	plain.transfers.Store(&[]protocol.TransferStatus{{
		Group:      1,
		Peer:       huge,
		Direction:  "in",
		BytesDone:  1 << 20,
		BytesTotal: 4 << 20,
		ElapsedMS:  1000,
	}})
	web := httptest.NewServer(plain.server.Handler())
	defer web.Close()
	b.call("Page.navigate", params{"url": web.URL})
	b.awaitText("transfers", fmt.Sprintf("from node %d to 1", huge))
	b.awaitText("transfers", "1 MiB of 4 MiB · 1 MiB/s · 3 s left")
}

// write puts keys through node 1 at a slowly changing rate, until stop is called.
func (f *realCluster) write() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	handler := f.Nodes[1].server.Handler()
	var writer sync.WaitGroup
	writer.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			put := httptest.NewRequestWithContext(ctx, "PUT", fmt.Sprint(kvPrefix, i), strings.NewReader("value"))
			handler.ServeHTTP(httptest.NewRecorder(), put)
			time.Sleep(time.Duration(20+10*math.Sin(float64(i)/200)) * time.Millisecond)
		}
	})
	return func() {
		cancel()
		writer.Wait()
	}
}

// checkLayout checks on each kind of screen that the verdict is near the top, that nothing
// overflows, and that colours follow the scheme.
func (b *browser) checkLayout(name, verdict string) {
	b.t.Helper()
	b.checkLayoutOf(name, "verdict", verdict)
}

// checkLayoutOf is checkLayout for a view whose title is in the element of an id.
func (b *browser) checkLayoutOf(name, id, title string) {
	b.t.Helper()
	for _, screen := range []struct {
		name, scheme string
		width, scale int
	}{{"desktop", "light", 1200, 1}, {"dark", "dark", 1200, 1}, {"phone", "light", 375, 2}} {
		b.call("Emulation.setDeviceMetricsOverride", params{
			"width":             screen.width,
			"height":            700,
			"deviceScaleFactor": screen.scale,
			"mobile":            screen.name == "phone",
		})
		b.call("Emulation.setEmulatedMedia", params{
			"features": []params{{"name": "prefers-color-scheme", "value": screen.scheme}},
		})
		b.awaitText(id, title)
		b.await(fmt.Sprintf(`document.documentElement.scrollWidth <= %d && $(%q).getBoundingClientRect().bottom < 200`,
			screen.width, id))
		b.await(fmt.Sprintf(`getComputedStyle(document.body).backgroundColor.match(/\d+/)[0] < 128 === %t`,
			screen.scheme == "dark"))
		if *pictures != "" {
			png := b.call("Page.captureScreenshot", params{"captureBeyondViewport": true}).Data
			orFatal(b.t, os.WriteFile(filepath.Join(*pictures, name+"-"+screen.name+".png"), png, 0o644))
		}
	}
}

func TestPageShowsCommandsAsTheyAreTyped(t *testing.T) {
	testenv.RequireProgram(t, *chromium)
	web := httptest.NewServer(withKeyspaces(t, 2).Handler())
	defer web.Close()
	b := openBrowser(t, *chromium)
	b.call("Page.navigate", params{"url": web.URL})
	b.awaitText("keyspaces", "team-0")

	// The script shows a text in each place of a finding, and returns what a reader would copy.
	const script = `(text => {
		unfolded.add("x");
		fill("findings", cause({ code: "x", level: "warning", text, detail: text, next: text, findings: [{ text, next: text }] }));
		const copied = p => (getSelection().selectAllChildren(p), String(getSelection()).trim());
		return [...new Set([...$("findings").querySelectorAll("p")].map(copied))].join("|");
	})(%q)`
	for text, want := range map[string]string{
		"`flotilla keyspace copy a b` copies it": "flotilla keyspace copy a b copies it",
		"run `flotilla status`":                  "Run flotilla status",
		"flotilla status says why":               "flotilla status says why",
		"--start-empty sets it aside":            "--start-empty sets it aside",
		"aside/1 is kept":                        "aside/1 is kept",
		"team-a is full":                         "team-a is full",
	} {
		if got := b.eval(fmt.Sprintf(script, text)); got != want {
			t.Errorf("%q is shown as %q", text, got)
		}
	}
}

func TestKeyspacesInBrowser(t *testing.T) {
	testenv.RequireProgram(t, *chromium)
	web := httptest.NewServer(withKeyspaces(t, 10_000).Handler())
	defer web.Close()
	b := openBrowser(t, *chromium)
	b.call("Page.navigate", params{"url": web.URL})
	b.awaitText("totals", "10,000 in all")
	b.awaitText("keyspaces", "NOSPACE")
	b.checkLayout("keyspaces", "Healthy")
	b.eval(`$("columns").querySelector("[value=keys]").click()`)
	b.awaitText("keyspaces", "team-9980")
	b.eval(`$("next").click()`)
	b.awaitText("unlisted", "21 to 40 of 10,000")
	b.awaitText("keyspaces", "team-9960")
	b.eval(`location.hash = "keyspace=team-1"`)
	b.awaitText("tenant-backup", "the bucket is <full>")
	b.eval(`history.back()`)
	b.awaitText("unlisted", "21 to 40 of 10,000")
	b.eval(`$("find").focus()`)
	b.call("Input.insertText", params{"text": "Team-4711"})
	b.awaitText("keyspaces", "team-4711")
	b.call("Input.insertText", params{"text": "&x"})
	b.awaitText("unlisted", "No name contains that.")
}
