package integration

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/internal/gobuild"
	"flotilla/internal/testenv"
)

// The pages that teach by example are run as a reader would run them. In a block marked "console", a line that begins with "$ " is
// a command. The lines below it must appear in its output, in that order. In them, "..." stands for anything, and ports and the
// width of spaces may differ. Further words in the block's first line say how it is run:
//
//	console                    each command runs once, and must succeed
//	console eventually         each command is repeated until its output fits, whatever its exit code
//	console background [NAME]  the command keeps running until the page ends
//	console output NAME        no command: more output of the one that runs under that name
func TestManual(t *testing.T) {
	if testing.Short() {
		t.Skip("real processes: left out of -short, which the race pass uses") // go test ./... runs it
	}
	for _, page := range []string{"README.md", "docs/tutorial.md", "examples/README.md"} {
		t.Run(page, func(t *testing.T) {
			t.Parallel()
			text, err := os.ReadFile(filepath.Join("..", page))
			if err != nil {
				t.Fatal(err)
			}
			r, blocks := newReader(t), consoleBlock.FindAllStringSubmatch(string(text), -1)
			if len(blocks) == 0 {
				t.Fatal("the page has no commands")
			}
			for _, block := range blocks {
				r.follow(strings.Fields(block[1]), block[2])
			}
		})
	}
}

var (
	consoleBlock = regexp.MustCompile("(?ms)^```console([^\n]*)\n(.*?)^```")
	assignment   = regexp.MustCompile(`^(\w+)=\$\((.*)\)$`)
	servicePort  = regexp.MustCompile(`:840(\d)\b`)
)

// reader follows one page, in a directory and on ports of its own.
type reader struct {
	t    *testing.T
	dir  string
	port int
	// variables are those that commands have set, and running the outputs of the commands in the background.
	variables map[string]string
	running   map[string]*transcript
}

func newReader(t *testing.T) *reader {
	dir, err := os.MkdirTemp(testenv.FastDir(), "flotilla-manual-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return &reader{t: t, dir: dir, port: testenv.PortBlock(t), variables: map[string]string{}, running: map[string]*transcript{}}
}

// follow runs one block. how are the words after "console".
func (r *reader) follow(how []string, block string) {
	how = append(how, "", "")
	if how[0] == "output" {
		r.await(how[1], block, r.running[how[1]].String)
		return
	}
	for _, step := range strings.Split("\n"+block, "\n$ ")[1:] {
		line, want, _ := strings.Cut(step, "\n")
		switch how[0] {
		case "background":
			r.running[how[1]] = r.start(line)
			r.await(line, want, r.running[how[1]].String)
		case "eventually":
			r.await(line, want, func() string { out, err := r.run(line); return fmt.Sprintln(out, "\n", err) })
		case "":
			if out, err := r.run(line); err != nil || !shows(out, want) {
				r.t.Fatalf("$ %s\n%s\nerror: %v; the page says:\n%s", line, out, err, want)
			}
		default:
			r.t.Fatalf("no kind of block is called %q", how[0])
		}
	}
}

func (r *reader) await(what, want string, output func() string) {
	for deadline := time.Now().Add(2 * recovery); ; time.Sleep(100 * time.Millisecond) {
		if out := output(); shows(out, want) {
			return
		} else if time.Now().After(deadline) {
			r.t.Fatalf("$ %s\n%s\nthe page says:\n%s", what, out, want)
		}
	}
}

// shows reports whether out has the lines of want, in order.
func shows(out, want string) bool {
	var lines []string
	for line := range strings.Lines(want) {
		line = regexp.QuoteMeta(strings.Join(strings.Fields(line), " "))
		line = regexp.MustCompile(`:\d{4}\b`).ReplaceAllLiteralString(line, `:\d+`)
		lines = append(lines, "^ *"+strings.NewReplacer(`\.\.\.`, ".*", " ", " +").Replace(line)+" *$")
	}
	return regexp.MustCompile("(?m)" + strings.Join(lines, "(?s:.*)")).MatchString(out)
}

// run runs a command to its end.
func (r *reader) run(line string) (string, error) {
	if m := assignment.FindStringSubmatch(line); m != nil {
		out, err := r.run(m[2])
		r.variables[m[1]] = strings.TrimSpace(out)
		return "", err
	}
	words := r.words(line)
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*recovery)
	defer cancel()
	if words[0] == "curl" {
		return curl(ctx, words[1:])
	}
	out, err := r.command(ctx, words).CombinedOutput()
	return string(out), err
}

// start runs a command until the test ends.
func (r *reader) start(line string) *transcript {
	cmd, out := r.command(r.t.Context(), r.words(line)), &transcript{}
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		if _ = cmd.Wait(); r.t.Failed() { // it was killed
			r.t.Logf("in the background: $ %s\n%s", line, out)
		}
	})
	return out
}

// words splits a command, with the reader's variables and ports filled in, and a program in the place of "go run".
func (r *reader) words(line string) []string {
	line = servicePort.ReplaceAllStringFunc(line, func(port string) string { return fmt.Sprint(":", r.port+int(port[4]-'0')) })
	words := strings.Fields(os.Expand(line, func(name string) string { return r.variables[name] }))
	if words[0] == "go" && words[1] == "run" {
		words = words[2:]
	}
	var err error
	switch program := words[0]; {
	case path.Base(program) == "flotilla":
		words[0], err = Binary()
	case strings.HasPrefix(program, "./examples/"):
		words[0] = filepath.Join(r.dir, path.Base(program))
		if _, missing := os.Stat(words[0]); missing != nil {
			err = gobuild.BuildPackage(path.Join("flotilla", program), words[0])
		}
		if program == "./examples/service" {
			words = append(words, "-port", strconv.Itoa(r.port))
		}
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return words
}

func (r *reader) command(ctx context.Context, words []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Dir, cmd.SysProcAttr = r.dir, endWithParent
	port := strconv.Itoa(r.port)
	// The developer's own settings could name a real cluster. A reader has a terminal, and so gets tables.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "FLOTILLA_") })
	cmd.Env = append(cmd.Env, "TMPDIR="+r.dir, "FLOTILLA_OUTPUT=table", "FLOTILLA_BASE_PORT="+port, "FLOTILLA_ETCD_PORT="+port)
	return cmd
}

// curl stands in for the program, which a machine with only Go lacks. It takes [-X METHOD] URL.
func curl(ctx context.Context, args []string) (string, error) {
	method := http.MethodGet
	if args[0] == "-X" {
		method, args = args[1], args[2:]
	}
	request, err := http.NewRequestWithContext(ctx, method, args[0], nil)
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

// transcript is what a running command has printed so far.
type transcript struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (t *transcript) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.text.Write(p)
}

func (t *transcript) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.text.String()
}
