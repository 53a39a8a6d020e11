//go:build e2e

package scripttest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"flotilla/internal/testutil/poll"
)

// cmdExit is "exit CODE program args...": the program must end with exactly this exit code.
func cmdExit(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exit CODE program [args...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	err = ts.Exec(args[1], args[2:]...)
	code := 0
	if exit, ok := err.(*exec.ExitError); ok {
		code = exit.ExitCode()
	} else if err != nil {
		ts.Fatalf("run %v: %v", args[1:], err)
	}
	if code != want {
		ts.Fatalf("exit code %d, want %d", code, want)
	}
}

// cmdMode is "mode 0600 file...": the permission bits must be exactly these.
func cmdMode(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: mode BITS file...")
	}
	for _, file := range args[1:] {
		info, err := os.Stat(ts.MkAbs(file))
		ts.Check(err)
		if got := fmt.Sprintf("%04o", info.Mode().Perm()); got != args[0] {
			ts.Fatalf("%s has mode %s, want %s", file, got, args[0])
		}
	}
}

// cmdAwait is "await FILE REGEXP": the file must come to hold a match within a minute.
func cmdAwait(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: await file regexp")
	}
	want := regexp.MustCompile("(?m)" + args[1])
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for range 3000 {
		raw, err := os.ReadFile(ts.MkAbs(args[0]))
		if err == nil && want.Match(raw) {
			return
		}
		<-ticker.C
	}
	raw, err := os.ReadFile(ts.MkAbs(args[0]))
	ts.Fatalf("%s never matched %q: %s %v", args[0], args[1], raw, err)
}

// cmdHTTP is "http STATUS METHOD URL [BODY [HEADER:VALUE...]]"; the answer's body goes to the file
// "body". HTTPS trusts ca/ca.crt alone.
func cmdHTTP(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 {
		ts.Fatalf("usage: http STATUS METHOD URL [BODY [HEADER:VALUE...]]")
	}
	args = append(args, "")
	req, err := http.NewRequest(args[1], args[2], strings.NewReader(args[3]))
	ts.Check(err)
	for _, h := range args[min(4, len(args)):] {
		if name, value, ok := strings.Cut(h, ":"); ok {
			req.Header.Set(name, value)
		}
	}

	client := http.DefaultClient
	if req.URL.Scheme == "https" {
		pool := x509.NewCertPool()
		pool.AppendCertsFromPEM([]byte(ts.ReadFile("ca/ca.crt")))
		transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}}
		defer transport.CloseIdleConnections()
		client = &http.Client{Transport: transport}
	}

	resp, err := client.Do(req)
	ts.Check(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs("body"), body, 0o600))
	if strconv.Itoa(resp.StatusCode) != args[0] {
		ts.Fatalf("%s %s: %s, want %s: %s", args[1], args[2], resp.Status, args[0], body)
	}
}

// cmdNotify is "notify SOCKET FILE": listens like systemd and writes what it receives to the file.
func cmdNotify(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: notify socket file")
	}
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: ts.MkAbs(args[0]), Net: "unixgram"})
	ts.Check(err)
	file, err := os.Create(ts.MkAbs(args[1]))
	ts.Check(err)
	ts.Defer(func() { _ = conn.Close() })
	go func() {
		defer file.Close()
		buf := make([]byte, 4096)
		for {
			n, err := conn.Read(buf)
			if err != nil {
				return
			}
			fmt.Fprintln(file, string(buf[:n]))
		}
	}()
}

// cmdPoll is "poll COUNT REGEXP program args...": the program runs again until its output has COUNT
// matches, for a minute at most. It is for the view of one node, which may lag behind what another
// node has acknowledged.
func cmdPoll(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 3 {
		ts.Fatalf("usage: poll COUNT regexp program [args...]")
	}
	count, err := strconv.Atoi(args[0])
	ts.Check(err)
	want := regexp.MustCompile("(?m)" + args[1])
	// each try is a process
	schedule := poll.Every(100*time.Millisecond).Backoff(0.25, time.Minute).For(time.Minute)
	matches := schedule.Wait(context.Background(), func() bool {
		err = ts.Exec(args[2], args[3:]...)
		return err == nil && len(want.FindAllString(ts.ReadFile("stdout"), -1)) == count
	})
	if !matches {
		ts.Fatalf("never %d matches of %q; last error: %v", count, args[1], err)
	}
}

// printedCommand finds a command of flotilla that a message names, in backticks or in quotes.
var printedCommand = regexp.MustCompile("`(flotilla [^`]+)`|'(flotilla [^']+)'")

// cmdAdvice is "advice FILE REGEXP...": the last program has printed one command for each REGEXP,
// and no other. They are written to FILE1, FILE2 and so on, as scripts that pass their arguments
// on, so that "exec sh FILE1 --yes" runs the first word for word.
func cmdAdvice(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) == 0 {
		ts.Fatalf("usage: advice file [regexp...]")
	}
	var commands []string
	for _, match := range printedCommand.FindAllStringSubmatch(ts.ReadFile("stdout")+ts.ReadFile("stderr"), -1) {
		commands = append(commands, match[1]+match[2])
	}
	slices.Sort(commands)
	commands = slices.Compact(commands)

	for i, pattern := range args[1:] {
		found := slices.IndexFunc(commands, regexp.MustCompile("^flotilla "+pattern+"$").MatchString)
		if found < 0 {
			ts.Fatalf("no command %q among %q", pattern, commands)
		}
		ts.Check(os.WriteFile(ts.MkAbs(fmt.Sprint(args[0], i+1)), []byte(commands[found]+` "$@"`), 0o600))
		commands = slices.Delete(commands, found, found+1)
	}
	if len(commands) > 0 {
		ts.Fatalf("the script does not expect the commands %q", commands)
	}
}
