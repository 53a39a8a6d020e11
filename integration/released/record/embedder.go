package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"

	"flotilla/integration/internal/testbed"
	"flotilla/integration/released"
)

// machineVersion is the version that the embedder's counter plays. A new cluster begins at it.
const machineVersion = 2

// recordEmbedder runs three nodes of the counter of package versions. Node N has the port
// base+N, and a data directory of that name.
func recordEmbedder() (e released.Expected) {
	addr, held, err := testbed.ReservePort("udp")
	must(err)
	defer held.Close()
	_, port, _ := net.SplitHostPort(addr)
	base := get(strconv.Atoi(port))

	var running []*testbed.Process
	for id := 1; id <= nodes; id++ {
		e.Peers = append(e.Peers, fmt.Sprint("127.0.0.1:", base+id))
		running = append(running, get(testbed.StartProcess(*program, logOf("", id),
			fmt.Sprint("-id=", id), fmt.Sprint("-port=", base), fmt.Sprint("-knows=", machineVersion), "-dir=.",
		)))
		ask(e.Peers[id-1], "livez") // The first node creates the CA.
	}
	first := e.Peers[0]
	ask(first, "readyz?whole")
	for range 200 { // enough for a snapshot
		ask(first, "x/do?inc")
	}
	ask(first, "x/do?dec") // Only version 2 knows it.
	ask(first, "x/backup?"+released.SnapshotFile)
	e.Saved = released.State{Counter: ask(first, "x/get"), MachineVersion: machineVersion}

	must(running[2].Kill())
	ask(first, "x/do?dec")
	e.Final = released.State{Counter: ask(first, "x/get"), MachineVersion: machineVersion}
	must(running[0].Kill())
	must(running[1].Kill())

	for id := 1; id <= nodes; id++ {
		must(os.Rename(strconv.Itoa(base+id), released.NodeDir(id)))
	}
	must(os.Mkdir(released.CertDir(""), 0o700))
	must(os.Rename("ca", released.CertDir(released.CA)))
	return e
}

// ask repeats a request until it succeeds, and returns the answer.
func ask(addr, path string) (body string) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: patience}
	until(func(context.Context) error {
		answer, err := client.Get("http://" + addr + "/" + path)
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		content, err := io.ReadAll(answer.Body)
		body = string(content)
		if answer.StatusCode != http.StatusOK {
			return fmt.Errorf("%s at %s: %s", path, addr, body)
		}
		return err
	})
	return body
}
