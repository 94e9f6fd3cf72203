// Package connection is for programs that use the plain Redis API.
package connection

import (
	"github.com/redis/go-redis/v9"
	"rmb-peer/rmb"
)

// Options reads a Redis URL, and limits how long Redis may be silent. If the URL sets timeouts, they apply instead.
func Options(url string) (*redis.Options, error) {
	return rmb.RedisOptions(url)
}
