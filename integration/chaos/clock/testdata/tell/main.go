// Command tell reads one request from each line of its input, carries it out, and prints the
// nanoseconds on its wall clock and its monotonic clock.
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
