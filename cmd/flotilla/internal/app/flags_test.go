//go:build !race

package app

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/cert"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

// probe resolves command lines of one command without running it.
type probe struct {
	*testing.T
	command *cli.Command
}

// settings returns what the command gets if flags follow its arguments.
func (p probe) settings(flags ...string) (got *cmdline.Settings) {
	p.Helper()
	app := &cli.App{Name: "flotilla", Writer: io.Discard, ErrWriter: io.Discard, Commands: []*cli.Command{{
		Name: "probe", ArgsUsage: p.command.ArgsUsage, Flags: p.command.Flags,
		Action: cmdline.Action(func(_ context.Context, s *cmdline.Settings) error {
			got = s
			return nil
		}),
	}}}
	_, err := cmdline.Run(p.Context(), app, slices.Concat(
		[]string{"flotilla", "probe"}, strings.Fields(p.command.ArgsUsage), flags,
	))
	if err != nil {
		p.Fatalf("%q: %v", flags, err)
	}
	return got
}

func (p probe) write(path, text string) {
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		p.Fatal(err)
	}
}

// checkList gives a and b to a list in every way that there is.
func (p probe) checkList(name, a, b string, read func(*cmdline.Settings) []string) {
	flag := "--" + name
	ways := [][]string{{flag, a, flag + "=" + b}, {flag, a + "," + b}, {flag, a + ", " + b + ","}, nil}
	if slices.ContainsFunc(p.command.Flags, func(f cli.Flag) bool { return f.Names()[0] == "config" }) {
		p.write("list.yaml", fmt.Sprintf("%s: [%q, %q]", name, a, b))
		ways = append(ways, []string{"--config", "list.yaml"})
	}
	for _, way := range ways {
		if way == nil {
			p.Setenv(cmdline.EnvName(name), a+","+b)
		}
		if got := read(p.settings(way...)); !slices.Equal(got, []string{a, b}) {
			p.Errorf("%s, given as %q, is %q", flag, way, got)
		}
		os.Unsetenv(cmdline.EnvName(name))
	}
}

var (
	placeholderInUsage = regexp.MustCompile("`(.+?)`")
	soundsLikeList     = regexp.MustCompile("`(IDS|NAMES|HOSTS|FILES|DIRS|GROUPS|KEYS|NODES)`|list of|\\w,\\w|\\[,")
)

func (p probe) checkFlag(f *cli.StringFlag) {
	const a, b = "My Keys", "J. Smith.txt"
	p.Helper()
	switch m := placeholderInUsage.FindStringSubmatch(f.Usage); {
	case m == nil:
		p.Errorf("--%s has no placeholder in backquotes", f.Name)
	case m[1] == "FILE[,FILE]" || m[1] == "DIR[,DIR]":
		p.checkList(f.Name, a, b, func(s *cmdline.Settings) []string { return s.Paths(f.Name) })
		for typed, want := range map[string][]string{
			"My Keys.txt": {"My Keys.txt"},
			"My, lost,":   {"My", "lost"},
		} {
			if got := p.settings("--"+f.Name, typed).Paths(f.Name); !slices.Equal(got, want) {
				p.Errorf("--%s %q is %q", f.Name, typed, got)
			}
		}
	case strings.Contains(m[1], ","):
		p.checkList(f.Name, "a", "b", func(s *cmdline.Settings) []string { return s.Items(s.Find(f.Name)) })
	case soundsLikeList.MatchString(f.Usage):
		p.Errorf("--%s seems to take a list, so it needs a placeholder like ID[,ID]", f.Name)
	default:
		s := p.settings("--"+f.Name, a, "--"+f.Name, b)
		if s.Text(f.Name) != b || !strings.Contains(fmt.Sprint(s.Warnings()), a) {
			p.Errorf("--%s, given twice, is %q with the warnings %q", f.Name, s.Text(f.Name), s.Warnings())
		}
	}
}

// Lists add up, paths stay whole, and an overridden value is named.
func TestNoFlagDropsWhatIsTyped(t *testing.T) {
	t.Chdir(t.TempDir())
	probe{T: t}.write("J. Smith.txt", "") // --config reads its file
	cmdline.EachCommand(newApp(&shell.Shell{}).Commands, func(path string, c *cli.Command) {
		t.Run(path, func(t *testing.T) {
			for _, f := range c.Flags {
				if _, toggle := f.(*cli.BoolFlag); !toggle {
					probe{t, c}.checkFlag(f.(*cli.StringFlag))
				}
			}
		})
	})
}

func TestNoCommandDropsAnArgument(t *testing.T) {
	t.Chdir(t.TempDir())
	cmdline.EachCommand(newApp(&shell.Shell{}).Commands, func(path string, c *cli.Command) {
		if strings.Contains(c.ArgsUsage, "...") {
			return
		}
		var out strings.Builder
		code := run(strings.Fields("flotilla "+path+" "+c.ArgsUsage+" surplus"), &shell.Shell{Out: &out, Err: &out})
		if code != exit.Usage || !strings.Contains(out.String(), "surplus") {
			t.Errorf("%s: exit %d: %.200s", path, code, &out)
		}
	})
}

func TestLaterAddressOfANodeWins(t *testing.T) {
	got := printed(
		t,
		strings.Fields("config print --node-id 1 --initial-cluster 1=a:1,2=b:1 --initial-cluster 1=a:1,2=c:1")...,
	)
	if !strings.Contains(got, `"value":"1=a:1,2=c:1"`) || !strings.Contains(got, `"2=b:1" is ignored`) {
		t.Error(got)
	}
}

// cert inspect prints both. A fingerprint that passed for a serial would be reported as revoked,
// and lock nobody out.
func TestFingerprintIsNoSerial(t *testing.T) {
	if got, err := cert.ReadRevocations([]string{strings.Repeat("ab", 32)}); err == nil {
		t.Errorf("a fingerprint revokes %v", got)
	}
	got, err := cert.ReadRevocations([]string{"serial=0123456789ABCDEF"})
	if err != nil || got[0].String() != "serial:123456789abcdef" {
		t.Errorf("openssl's serial is read as %v: %v", got, err)
	}
}

// Each of these would do more, or protect less, without its blank value.
func TestAnEmptyVariableDropsNoProtection(t *testing.T) {
	for variable, line := range map[string]string{
		"FLOTILLA_DRY_RUN":       "cluster restore --from missing",
		"FLOTILLA_HTTP_TLS":      "config print",
		"FLOTILLA_CUT_OFF_AFTER": "config print",
	} {
		t.Run(variable, func(t *testing.T) {
			t.Chdir(t.TempDir())
			t.Setenv(variable, "")
			var out strings.Builder
			code := run(strings.Fields("flotilla "+line), &shell.Shell{Out: &out, Err: &out})
			if code != exit.Usage || !strings.Contains(out.String(), variable+" is blank") {
				t.Errorf("exit %d: %s", code, &out)
			}
		})
	}
}

func TestABlankValueDropsNoCondition(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, line := range []string{
		"kv put a 1 --expect-revision", "kv del a --expect-revision",
		"keyspace restore prod --yes --as", "keyspace restore prod --yes --revision",
		"keyspace restore prod --yes --from", "keyspace copy a b --revision", "keyspace compact a --revision",
		"keyspace import a file --prefix", "backup purge a --tenant", "backup configure --encrypt-to",
		"etcd get a --rev", "etcd watch a --rev", "etcd put a 1 --lease", "etcd del a --keyspace",
		"cert client --keyspace", "cert client --role", "config print --audit-log", "config print --etcd-cert",
		"config print --http-token-file", "member can-stop 1 --zone", "backup verify",
	} {
		var out strings.Builder
		code := run(append(strings.Fields("flotilla "+line), ""), &shell.Shell{Out: &out, Err: &out})
		if code != exit.Usage || !strings.Contains(out.String(), " is blank") {
			t.Errorf("%s '': exit %d: %s", line, code, &out)
		}
	}
}
