package node

import (
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"flotilla/internal/host/hooks"
	"flotilla/internal/testutil/testenv"
)

func TestHTTPPortSaysWhyTheNodeWaitsAndIsThenHandedOver(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testenv.Must(t, err)
	defer l.Close()
	cfg := Config{HTTPListener: l}
	stop := answerWhileWaiting(&cfg)
	defer stop()

	for _, why := range []string{"no quorum", "no majority in keyspace shop"} {
		cfg.Host.JoinRefused(hooks.JoinRefusal{Node: 2, Err: errors.New(why)})
		answer, err := http.Get("http://" + l.Addr().String() + "/v1/status")
		testenv.Must(t, err)
		body, err := io.ReadAll(answer.Body)
		testenv.Must(t, errors.Join(err, answer.Body.Close()))
		if !strings.Contains(string(body), why) {
			t.Errorf("the status lacks %q: %s", why, body)
		}
	}

	stop()
	caller, err := net.Dial("tcp", l.Addr().String())
	testenv.Must(t, err)
	defer caller.Close()
	accepted, err := l.Accept()
	testenv.Must(t, err)
	testenv.Must(t, accepted.Close())
}
