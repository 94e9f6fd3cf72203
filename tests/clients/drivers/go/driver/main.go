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

func value(name string) any {
	switch name {
	case "time":
		return time.Date(2030, 1, 2, 10, 0, 0, 0, time.FixedZone("", 3600))
	case "half-emoji", "long-half-emoji":
		return object{"text": "a\xf0"}
	case "integer":
		return int64(1<<63 - 1)
	}
	return make([]byte, 17<<20)
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}
