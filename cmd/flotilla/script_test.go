package main

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	if !testenv.Race() { // under the detector the scripts compute more than they wait
		testenv.Overlap(6)
	}
	testscript.Main(m, map[string]func(){"flotilla": main})
}

// TestScripts runs the binary the way people and their scripts do: testdata/script/*.txtar.
func TestScripts(t *testing.T) {
	t.Parallel()
	testscript.Run(t, testscript.Params{
		Dir: "testdata/script",
		Setup: func(e *testscript.Env) error {
			base := testenv.PortBlock(e.T().(testing.TB))
			e.Setenv("HOME", e.WorkDir)
			e.Setenv("BASE", strconv.Itoa(base))
			e.Setenv("BASE2", strconv.Itoa(base+10)) // a second cluster, of at most nine nodes, fits between the ports of the first
			for i := range 3 {                       // UDP1.. and HTTP1.. for scripts that start nodes one by one
				e.Setenv(fmt.Sprintf("UDP%d", i+1), loopback(base+i))
				e.Setenv(fmt.Sprintf("HTTP%d", i+1), loopback(base+devHTTPOffset+i))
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
		},
		UpdateScripts: os.Getenv("UPDATE_SCRIPTS") != "",
	})
}
