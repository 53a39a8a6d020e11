package server

import (
	"bytes"
	"context"
	"fmt"
	"html"
	"io"
	"log/slog"
	"net/http"
	"os"
	"runtime"
	"runtime/pprof"
	"runtime/trace"
	"strconv"
	"strings"
	"time"

	"github.com/google/pprof/profile"

	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/syncutil"
)

const profilerPrefix = "/debug/pprof/"

// serveProfile serves the same routes as net/http/pprof, without importing that package. A library
// must not import it, because the import alone publishes the profiler on http.DefaultServeMux,
// where no token guards it. If the embedding program has imported it, the request is passed on to
// that package's handlers. Otherwise serveProfile produces the profile itself.
func serveProfile(w http.ResponseWriter, r *http.Request) {
	name := strings.TrimPrefix(r.URL.Path, profilerPrefix)
	// The mutex and block profiles are sampled only while a request for them runs, so such a
	// request needs ?seconds=. Each Sample function starts the sampling, and returns the function
	// that stops it.
	switch name {
	case "mutex":
		defer runtimeutil.SampleMutexes()()
	case "block":
		defer runtimeutil.SampleBlocks()()
	}

	// If the program has imported net/http/pprof, let that package's handler answer.
	standard, pattern := http.DefaultServeMux.Handler(r)
	if strings.HasPrefix(pattern, "GET "+profilerPrefix) && !delegated(r) {
		standard.ServeHTTP(w, delegate(r))
		return
	}

	switch name {
	case "":
		fmt.Fprintln(w, `<!DOCTYPE html><a href="profile">profile</a><br><a href="trace">trace</a><br><a href="cmdline">cmdline</a>`)
		for _, p := range pprof.Profiles() {
			fmt.Fprintf(w, "<br><a href=\"%s?debug=1\">%[1]s</a> %d\n", html.EscapeString(p.Name()), p.Count())
		}
	case "cmdline":
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		fmt.Fprint(w, strings.Join(os.Args, "\x00"))
	case "symbol":
		writeSymbols(w, r)
	case "profile":
		recordProfile(w, r, 30*time.Second, pprof.StartCPUProfile, pprof.StopCPUProfile)
	case "trace":
		recordProfile(w, r, time.Second, trace.Start, trace.Stop)
	default:
		writeProfile(w, r, name)
	}
}

// writeSymbols answers with the names of the functions at the program counters that r lists.
func writeSymbols(w http.ResponseWriter, r *http.Request) {
	// If the read fails, answer for the part of the body that has arrived.
	posted, _ := io.ReadAll(io.LimitReader(r.Body, 1<<20))
	// Any count above 0 tells the pprof tool that symbols are available.
	fmt.Fprintln(w, "num_symbols: 1")
	// The query and the body list program counters, separated by "+".
	for word := range strings.SplitSeq(r.URL.RawQuery+"+"+string(posted), "+") {
		// A word that is no number gives the address 0, which belongs to no function.
		pc, _ := strconv.ParseUint(word, 0, 64)
		if f := runtime.FuncForPC(uintptr(pc)); f != nil {
			fmt.Fprintf(w, "%#x %s\n", pc, f.Name())
		}
	}
}

// delegatedKey marks a request that serveProfile has passed on to http.DefaultServeMux. If the
// program has mounted this server there under the profiler's pattern, the request comes back to
// serveProfile. The mark then prevents an endless loop.
type delegatedKey struct{}

func delegated(r *http.Request) bool { return r.Context().Value(delegatedKey{}) != nil }

func delegate(r *http.Request) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), delegatedKey{}, true))
}

// recordProfile calls start, waits, and calls stop. It waits for the seconds that r asks for, or
// else for length.
func recordProfile(
	w http.ResponseWriter,
	r *http.Request,
	length time.Duration,
	start func(io.Writer) error,
	stop func(),
) {
	if asked, err := time.ParseDuration(r.FormValue("seconds") + "s"); err == nil && asked > 0 {
		length = asked
	}
	if web, ok := r.Context().Value(http.ServerContextKey).(*http.Server); ok && web.WriteTimeout > 0 {
		// Extend the write deadline by the time of the recording. If that fails, the server's usual
		// deadline stays in force.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(length + web.WriteTimeout))
	}
	w.Header().Set("Content-Type", "application/octet-stream")
	if err := start(w); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer stop()
	_ = syncutil.Sleep(r.Context(), length) // the recording ends early if the client disconnects
}

// writeProfile answers with a profile that the runtime keeps all the time, such as heap.
func writeProfile(w http.ResponseWriter, r *http.Request, name string) {
	switch p := pprof.Lookup(name); {
	case p == nil:
		http.Error(w, "Unknown profile", http.StatusNotFound)
	case r.FormValue("seconds") != "":
		recordDelta(w, r, p)
	default:
		if gc, _ := strconv.Atoi(r.FormValue("gc")); gc > 0 && name == "heap" {
			runtime.GC()
		}
		debug, _ := strconv.Atoi(r.FormValue("debug"))
		_ = p.WriteTo(w, debug) // this fails only if the client has disconnected
	}
}

// recordDelta answers with the change of p during the seconds that r asks for.
func recordDelta(w http.ResponseWriter, r *http.Request, p *pprof.Profile) {
	var before bytes.Buffer
	// To start, take a copy of the profile. To stop, answer with the difference from that copy.
	recordProfile(w, r, time.Second, func(io.Writer) error { return p.WriteTo(&before, 0) }, func() {
		if err := writeDelta(w, p, &before); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
}

// writeDelta writes the difference between the profile p and before, an earlier copy of it.
func writeDelta(w io.Writer, p *pprof.Profile, before io.Reader) error {
	var now bytes.Buffer
	if err := p.WriteTo(&now, 0); err != nil {
		return err
	}

	earlier, err := profile.Parse(before)
	if err != nil {
		return err
	}

	later, err := profile.Parse(&now)
	if err != nil {
		return err
	}

	// Subtract the earlier samples by merging them with their sign reversed.
	earlier.Scale(-1)
	delta, err := profile.Merge([]*profile.Profile{earlier, later})
	if err != nil {
		return err
	}
	delta.TimeNanos = later.TimeNanos
	delta.DurationNanos = later.TimeNanos - earlier.TimeNanos
	return delta.Write(w)
}

// warnOfDefaultMux logs a warning if r has come through http.DefaultServeMux, although the server
// requires a token or client certificates. The same port then also serves routes that require
// neither. The packages expvar and x/net/trace register those on the default mux, and Prometheus's
// client and gRPC import these packages. A library can neither guard nor remove those routes.
func (s *Server) warnOfDefaultMux(r *http.Request) {
	guarded := len(s.cfg.Token) > 0 || s.cfg.ClientCerts
	// r.Pattern is the pattern by which some mux has routed r. If the default mux would choose the
	// same pattern, assume that it was that mux.
	if _, pattern := http.DefaultServeMux.Handler(r); guarded && pattern != "" && pattern == r.Pattern {
		slog.Warn(
			"flotilla: the node is mounted on http.DefaultServeMux, where /debug/vars shows the command line and memory statistics " +
				"without a token: mount it on http.NewServeMux()",
		)
	}
}
