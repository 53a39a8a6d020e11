//go:build e2e

package server

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"
)

// browser drives one tab of Chromium by the DevTools protocol: JSON messages on two pipes, each
// ended by a zero byte.
type browser struct {
	t        *testing.T
	commands *os.File
	replies  *bufio.Reader
	session  string
	lastID   int
}

type params = map[string]any

// openBrowser starts a browser that reaches nothing but 127.0.0.1. It has no sandbox, which needs
// rights that containers lack.
func openBrowser(t *testing.T, program string) *browser {
	theirIn, commands, err := os.Pipe()
	orFatal(t, err)
	replies, theirOut, err := os.Pipe()
	orFatal(t, err)
	profile, err := os.MkdirTemp("", "flotilla-browser-")
	orFatal(t, err)
	cmd := exec.Command(
		program,
		"--headless",
		"--no-sandbox",
		"--disable-gpu",
		"--disable-dev-shm-usage",
		"--remote-debugging-pipe",
		"--disable-background-networking",
		"--disable-component-update",
		"--disable-sync",
		"--disable-extensions",
		"--no-first-run",
		"--no-proxy-server",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
		"--hide-scrollbars",
		"--user-data-dir="+profile,
		"about:blank",
	)
	cmd.ExtraFiles = []*os.File{theirIn, theirOut}
	orFatal(t, cmd.Start())
	_, _ = theirIn.Close(), theirOut.Close()
	t.Cleanup(func() {
		defer time.AfterFunc(5*time.Second, func() { _ = cmd.Process.Kill() }).Stop()
		_ = commands.Close() // the browser ends with its pipe
		_, _, _ = cmd.Wait(), replies.Close(), os.RemoveAll(profile)
	})
	b := &browser{t: t, commands: commands, replies: bufio.NewReader(replies)}
	tab := b.call("Target.createTarget", params{"url": "about:blank"}).TargetID
	b.session = b.call("Target.attachToTarget", params{"targetId": tab, "flatten": true}).SessionID
	b.call("Runtime.enable", params{})
	return b
}

// browserResult has the fields of all results that tests use.
type browserResult struct {
	TargetID, SessionID string
	Data                []byte
	Result              struct{ Value any }
}

func (b *browser) call(method string, p params) browserResult {
	b.t.Helper()
	b.lastID++
	command, err := json.Marshal(params{"id": b.lastID, "method": method, "params": p, "sessionId": b.session})
	orFatal(b.t, err)
	_, err = b.commands.Write(append(command, 0))
	orFatal(b.t, err)
	for {
		message, err := b.replies.ReadBytes(0)
		orFatal(b.t, err)
		var reply struct {
			ID     int
			Method string
			Error  any
			Result browserResult
		}
		orFatal(b.t, json.Unmarshal(message[:len(message)-1], &reply))
		// a navigation may interrupt that, and await asks again
		if reply.Error != nil && method != "Runtime.evaluate" {
			b.t.Fatalf("%s: %v", method, reply.Error)
		}
		if reply.Method == "Runtime.exceptionThrown" {
			b.t.Errorf("the page has thrown an exception: %s", message)
		}
		if reply.ID == b.lastID {
			return reply.Result
		}
	}
}

// eval returns the value of a JavaScript expression, or nil if it throws.
func (b *browser) eval(expression string) any {
	return b.call("Runtime.evaluate", params{"expression": expression, "awaitPromise": true}).Result.Value
}

// await waits until a JavaScript condition holds.
func (b *browser) await(condition string) {
	b.t.Helper()
	until(b.t, func() string {
		if b.eval(condition) == true {
			return ""
		}
		return fmt.Sprintf("not true: %s\n%s", condition, b.eval("document.body.innerText"))
	})
}

// awaitText waits until the element of an id shows a text.
func (b *browser) awaitText(id, text string) {
	b.t.Helper()
	b.await(fmt.Sprintf("(e => e.checkVisibility() && e.innerText.includes(%q))(document.getElementById(%q))",
		text, id))
}
