// The conformance suite's driver: `driver call` or `driver serve`.
package main

import (
	"log"
	"os"
	"time"
)

func main() {
	modes := map[string]func() error{"call": runOperations, "serve": serve}
	if err := modes[os.Args[1]](); err != nil {
		log.Fatal(err)
	}
}

func awaitFile(path string) {
	for {
		if _, err := os.Stat(path); err == nil {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}
