package client_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"flotilla/client"
	"flotilla/quictransport/pki"
)

// This example needs a running cluster, so go test only compiles it.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	certs, err := pki.OpenClient("tls-client", "flotilla") // made by `flotilla cert client`
	if err != nil {
		log.Fatal(err)
	}

	c, err := client.Dial(ctx, client.Config{
		Endpoints: []string{"127.0.0.1:7400"},
		TLS:       certs.DialNodeAcrossReloads(pki.ClientProtocol, 0), // 0 accepts any node
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	if _, err := c.Put(ctx, []byte("greeting"), []byte("hello")); err != nil {
		log.Fatal(err) // only after client.ErrOutcomeUnknown may the write have happened
	}
	item, err := c.Get(ctx, []byte("greeting"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", item.Value)
}
