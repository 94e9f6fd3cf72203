// A crash-safe worker for the command `upper`: RMB_REDIS=URL go run ./worker
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"rmb-peer/rmb"
)

func handle(_ context.Context, request *rmb.Request) (any, error) {
	var job struct {
		ID, Text string
		Seconds  int
	}
	if err := request.Decode(&job); err != nil {
		return nil, err
	}
	fmt.Println("job", job.ID)
	time.Sleep(time.Duration(job.Seconds) * time.Second) // stands for real work
	return strings.ToUpper(job.Text), nil
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	lease, _ := time.ParseDuration(os.Getenv("LEASE_SECONDS") + "s") // 0 gives the default
	if err := rmb.Serve(ctx, "upper", handle, &rmb.ServeOptions{Lease: lease}); err != nil {
		log.Fatal(err)
	}
}
