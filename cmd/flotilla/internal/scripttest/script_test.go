//go:build e2e

package scripttest

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"flotilla/cmd/flotilla/internal/app"
	"flotilla/cmd/flotilla/internal/serve"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"

	"github.com/rogpeppe/go-internal/testscript"
)

func TestMain(m *testing.M) {
	if !testenv.Race() { // under the detector the scripts compute more than they wait
		testenv.Overlap(6)
	}
	testscript.Main(m, map[string]func(){"flotilla": func() { os.Exit(app.Main(app.Release)) }})
}

// TestScripts runs the binary the way people and their scripts do: testdata/script/*.txtar.
func TestScripts(t *testing.T) {
	t.Parallel()
	testscript.Run(t, testscript.Params{
		Dir: "testdata/script",
		Setup: func(e *testscript.Env) error {
			base := testenv.PortBlock(e.T().(testing.TB))
			e.Setenv("HOME", e.WorkDir)
			e.Setenv("GOGC", os.Getenv("GOGC")) // see .ci/run
			e.Setenv("BASE", strconv.Itoa(base))
			// a second cluster, of at most nine nodes, fits between the ports of the first
			e.Setenv("BASE2", strconv.Itoa(base+10))
			// UDP1.. and HTTP1.. for scripts that start nodes one by one
			for i := range 3 {
				e.Setenv(fmt.Sprintf("UDP%d", i+1), shell.Loopback(base+i))
				e.Setenv(fmt.Sprintf("HTTP%d", i+1), shell.Loopback(base+serve.DevHTTPOffset+i))
			}
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exit":   cmdExit,
			"mode":   cmdMode,
			"await":  cmdAwait,
			"poll":   cmdPoll,
			"http":   cmdHTTP,
			"notify": cmdNotify,
			"advice": cmdAdvice,
		},
		UpdateScripts: os.Getenv("UPDATE_SCRIPTS") != "",
	})
}
