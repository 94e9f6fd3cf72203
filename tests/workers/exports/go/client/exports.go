package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
)

// With EXP, this runs instead of the example's main.
func init() {
	if exp, err := strconv.Atoi(os.Getenv("EXP")); err == nil {
		ctx := context.Background()
		client, _ := NewClient(ctx, os.Getenv("RMB_REDIS"))
		result, err := client.Call(ctx, os.Args[1], os.Args[2], map[string]string{"text": "hi"}, exp)
		fmt.Println(string(result), err)
		os.Exit(0)
	}
}
