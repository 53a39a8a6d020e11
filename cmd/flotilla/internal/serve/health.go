package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// maxHealthBytes limits how much of a node's answer is read. The answer has a line for each check.
const maxHealthBytes = 64 << 10

// HealthCommand returns "flotilla health", which asks one node over HTTP whether it is healthy, and
// reports the answer through its exit code. It is meant for probes and scripts.
//
// checkHealth turns the flags into a healthQuery. A healthProbe sends the query to the node's
// /readyz or /livez, and healthQuery.await repeats it for as long as --wait allows.
//
// With --before-stop, the command runs as a hook before its own node is stopped. It then delays the
// stop until the rest of the cluster is healthy, so that the stop costs no quorum.
func HealthCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:   "health",
		Usage:  "ask one node whether it is ready; exits with 0 if so, 5 if not, and 3 without an answer",
		Flags:  healthFlags(),
		Action: sh.Action(checkHealth),
	}
}

// healthFlags returns the flags of the health command. They include those of "flotilla serve", so
// that a node's own configuration file can be given. The flags that have no effect here are hidden.
func healthFlags() []cli.Flag {
	flags := []cli.Flag{
		cmdline.Toggle("live", "ask only whether the process works, regardless of its peers"),
		cmdline.Toggle("whole", "ask also whether all nodes are up and no group is under-replicated, so that the next node may be stopped"),
		cmdline.Text("wait", "0s", "ask again for up to this `DURATION`, until the node is healthy"),
		cmdline.Toggle("before-stop", "as --whole, for a hook that precedes this node's stop: its own replicas do not count"),
		cmdline.Text("http", defaultHTTP, "TCP `HOST:PORT` of the node's HTTP API"),
		cmdline.Toggle("http-tls", "the node serves HTTPS"),
		cmdline.Text("http-token-file", "", "`FILE` with the node's bearer token; without it the checks are not listed"),
		cmdline.Text("tls-dir", "", "`DIR` with a node's or a client's certificate, for --http-tls (default: the node's)"),
		cmdline.Text("timeout", "3s", "how long to wait for the answer, a `DURATION`"),
		cmdline.Text("config", "", "the node's YAML `FILE`, as given to serve"),
		shell.OutputFlag(),
	}
	for _, f := range Flags() {
		if slices.ContainsFunc(flags, func(own cli.Flag) bool { return own.Names()[0] == f.Names()[0] }) {
			continue
		}
		switch f := f.(type) {
		case *cli.StringFlag:
			f.Hidden = true
		case *cli.BoolFlag:
			f.Hidden = true
		}
		flags = append(flags, f)
	}
	return flags
}

// nodeHealth is the result of the health command.
type nodeHealth struct {
	Healthy bool `json:"healthy"`
	// Checks are the lines of the node's answer. A line begins with "[+]" for a check that has
	// passed, and with "[-]" for one that has failed.
	Checks []string `json:"checks"`
}

func checkHealth(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	mode := shell.ReadOutput(s, sh)
	q := healthQuery{
		live:       s.On("live"),
		whole:      s.On("whole") || s.On("before-stop"),
		beforeStop: s.On("before-stop"),
		timeout:    s.Duration("timeout", time.Millisecond, time.Hour),
		wait:       s.Duration("wait", 0, 24*time.Hour),
	}
	if q.live && q.whole {
		return exit.New(
			exit.Usage,
			errors.New("--live does not look at the cluster"),
			"leave out --live, or --whole and --before-stop",
		)
	}

	p, err := newHealthProbe(s)
	if err != nil {
		return err
	}

	h, err := q.await(ctx, p.ask)
	if err != nil {
		return err
	}

	err = sh.Show(mode, strings.Join(h.Checks, "\n"), h)
	if h.Healthy {
		return err
	}

	failed := slices.DeleteFunc(h.Checks, func(line string) bool {
		return strings.HasPrefix(line, "[+]")
	})
	return exit.New(
		exit.Unhealthy,
		fmt.Errorf("the node at %s is unhealthy: %s", p.base.Host, strings.Join(failed, "; ")),
		"read the node's log; 'flotilla status' shows the whole cluster",
	)
}

const (
	// healthPollInterval is the time between two queries of --wait.
	healthPollInterval = time.Second
	// stopLinger is how long --before-stop keeps a node running after a healthy answer. This
	// matters when all nodes are stopped together, as by an uninstall. The other nodes then get
	// their own healthy answers while this one still runs. Otherwise they would wait for it to
	// come back.
	stopLinger = 3 * time.Second
	// maxStopFailures is how many times in a row --before-stop must find its node down before it
	// gives up.
	maxStopFailures = 10
)

// isDown reports whether the node has not answered, or fails a check that makes it useless to every
// group. Those are the checks that its process works (alive), that its replicas know leaders
// (leaders), and that its disk works (disk).
func (h nodeHealth) isDown() bool {
	return len(h.Checks) == 0 || slices.ContainsFunc(h.Checks, func(line string) bool {
		check, _, _ := strings.Cut(line, ":")
		return slices.Contains([]string{"[-] alive", "[-] leaders", "[-] disk"}, check)
	})
}

// healthQuery is what the flags of the health command ask. Without any of the three switches, it
// asks whether this node is ready.
//   - live asks only whether the process works.
//   - whole asks also whether all nodes are up and every group has all its replicas.
//   - beforeStop is whole without counting this node's own replicas.
type healthQuery struct {
	live, whole, beforeStop bool
	timeout, wait           time.Duration
}

// pathOfChecks returns the HTTP path that asks for the verdict with its list of checks.
func (q healthQuery) pathOfChecks() string {
	switch {
	case q.live:
		return "/livez"
	case q.beforeStop:
		return "/readyz?whole=others&verbose"
	case q.whole:
		return "/readyz?whole&verbose"
	}
	return "/readyz?verbose"
}

// pathOfVerdict returns the HTTP path that asks only for the verdict on readiness.
func (q healthQuery) pathOfVerdict() string {
	switch {
	case q.beforeStop:
		return "/readyz?whole=others"
	case q.whole:
		return "/readyz?whole"
	}
	return "/readyz"
}

// await asks until the node is healthy or q.wait has passed, and returns the last answer.
func (q healthQuery) await(
	ctx context.Context,
	ask func(context.Context, healthQuery) (nodeHealth, error),
) (nodeHealth, error) {
	end := time.Now().Add(q.wait)
	failures := 0 // polls in a row that have found this node itself down
	for {
		h, err := ask(ctx, q)
		if h.Healthy {
			if q.beforeStop {
				_ = syncutil.Sleep(ctx, stopLinger) // An interruption does not change the answer.
			}
			return h, nil
		}
		// A node that is itself down may need the restart to recover, so its stop must not be
		// delayed for long. Ask for the node's own readiness, with a query without switches, and
		// stop waiting if the node stays down.
		if q.beforeStop {
			own, ownErr := ask(ctx, healthQuery{timeout: q.timeout})
			if own.isDown() {
				failures++
			} else {
				failures = 0
			}
			if failures == maxStopFailures {
				return own, ownErr
			}
		}
		if !time.Now().Before(end) || syncutil.Sleep(ctx, healthPollInterval) != nil {
			return h, err
		}
	}
}

// healthProbe asks one node over HTTP. It uses no proxy and follows no redirect.
type healthProbe struct {
	base      url.URL
	token     []byte
	transport http.Transport
}

func newHealthProbe(s *cmdline.Settings) (*healthProbe, error) {
	addr, secure := s.Address("http"), s.On("http-tls")
	if err := s.Err(); err != nil {
		return nil, err
	}

	_, port, _ := net.SplitHostPort(addr)
	if shell.DialableHost(addr) == "" {
		// The node listens on a wildcard address, such as 0.0.0.0 or [::]. For either, Go listens
		// on both IPv4 and IPv6, so the IPv4 loopback address reaches it.
		addr = net.JoinHostPort("127.0.0.1", port)
	}

	token, err := shell.ReadHTTPToken(s.Text("http-token-file"))
	if err != nil {
		return nil, err
	}

	p := &healthProbe{
		base:      url.URL{Scheme: "http", Host: addr},
		token:     token,
		transport: http.Transport{DisableKeepAlives: true},
	}
	if secure {
		credentials, err := anyCredentials(cmp.Or(s.Text("tls-dir"), filepath.Join(s.Text("data"), "tls")))
		if err != nil {
			return nil, err
		}
		p.base.Scheme = "https"
		p.transport.TLSClientConfig = pki.NewSource(credentials).DialNode("http/1.1", wire.NoNode)
	}
	return p, nil
}

// anyCredentials loads the client certificate in dir if there is one, and else the node
// certificate.
func anyCredentials(dir string) (*pki.Credentials, error) {
	if _, err := os.Stat(filepath.Join(dir, pki.ClientFile)); err == nil {
		return pki.LoadClient(dir, "")
	}
	path := filepath.Join(dir, pki.NodeFile)
	chain, err := pki.Inspect(path)
	if err != nil {
		return nil, err
	}
	for _, cert := range chain {
		if name, err := pki.ParseName(cert.Name); err == nil {
			return pki.LoadNode(dir, name.Cluster, name.Node)
		}
	}
	return nil, &pki.Error{Fault: pki.FaultName, Path: path}
}

// ask returns the node's report on its health. An unhealthy node is not an error: an error means
// that no usable report was received.
func (p *healthProbe) ask(ctx context.Context, q healthQuery) (nodeHealth, error) {
	const hint = "is the node running? Give the --config, or the --http and --http-tls, that it was started with"
	ctx, cancel := context.WithTimeoutCause(ctx, q.timeout, protocol.NoAnswer(q.timeout))
	defer cancel()
	code, body, err := p.get(ctx, q.pathOfChecks())
	// Only the list of checks needs authorization, so ask again for the verdict alone.
	unauthorized := code == http.StatusUnauthorized || code == http.StatusForbidden
	if unauthorized && !q.live {
		code, body, err = p.get(ctx, q.pathOfVerdict())
	}
	// A problem with a certificate is returned as it is, without the hint that the node may
	// be down.
	if exit.HasCause[*pki.Error](err) {
		return nodeHealth{}, err
	}
	if err != nil {
		return nodeHealth{}, exit.New(exit.Unavailable, fmt.Errorf("ask %s: %w", &p.base, err), hint)
	}

	healthy := code == http.StatusOK && (body == "ok" || strings.HasPrefix(body, "[+]"))
	if !healthy && code != http.StatusServiceUnavailable {
		return nodeHealth{}, exit.New(
			exit.Unavailable,
			fmt.Errorf("%s does not answer as a node: %d %.80q", &p.base, code, body),
			hint,
		)
	}
	return nodeHealth{Healthy: healthy, Checks: strings.Split(body, "\n")}, nil
}

func (p *healthProbe) get(ctx context.Context, path string) (code int, body string, err error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, p.base.String()+path, nil)
	if err != nil {
		return 0, "", err
	}
	if len(p.token) > 0 {
		request.Header.Set("Authorization", "Bearer "+string(p.token))
	}
	response, err := p.transport.RoundTrip(request)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(response.Body, maxHealthBytes))
	return response.StatusCode, strings.TrimSpace(string(raw)), err
}
