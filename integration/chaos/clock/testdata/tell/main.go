// Command tell lets the tests of package clock see the time as another process sees it. It reads
// one request from each line of its input, and carries it out. It then prints its wall clock and
// the monotonic time since it began, both in nanoseconds. For a line that is no known request, it
// only prints the times.
package main

import (
	"bufio"
	"fmt"
	"log"
	"net"
	"os"
	"time"
)

func main() {
	began := time.Now()
	for in := bufio.NewScanner(os.Stdin); in.Scan(); fmt.Println(time.Now().UnixNano(), int64(time.Since(began))) {
		switch in.Text() {
		case "timer":
			<-time.After(4 * time.Second)
		case "short timer":
			<-time.After(100 * time.Millisecond)
		case "deadline":
			conn, err := net.ListenPacket("udp", "127.0.0.1:0")
			if err != nil {
				log.Fatal(err)
			}
			_ = conn.SetDeadline(time.Now().Add(4 * time.Second))
			_, _, _ = conn.ReadFrom(make([]byte, 1))
			_ = conn.Close()
		case "watch":
			for last, n := time.Since(began), 0; n < 3_000_000; n++ {
				now := time.Since(began)
				if now < last {
					log.Fatalf("the monotonic clock went back by %v", last-now)
				}
				last = now
			}
		}
	}
}
