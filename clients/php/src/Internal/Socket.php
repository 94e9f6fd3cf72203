<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Redis;
use RedisException;
use SensitiveParameter;
use SensitiveParameterValue;

/**
 * @internal One connection of phpredis, which never reconnects. Every failure is a RedisFailure.
 *
 * phpredis also raises warnings, which frameworks turn into exceptions unless `@` suppresses them.
 * Its own exceptions are not chained, because their traces can hold the password.
 */
final class Socket
{
    private const SENTINEL_SECONDS = 2;

    private readonly Redis $redis;

    /** Connect to the URL's server, or to the primary that its Sentinels name. */
    public static function open(RedisUrl $url, float $timeout): self
    {
        [$host, $port] = $url->primary === null ? $url->servers[0] : self::findPrimary($url);
        $socket = new self($host, (int) $port, $url->tls, $url->login, $timeout);
        if ($url->database !== 0) {
            $socket->command(['SELECT', $url->database], $timeout);
        }
        return $socket;
    }

    /** Connect with the defaults of phpredis, which reconnects with the arguments of `auth` and `select`. */
    public static function plain(RedisUrl $url): Redis
    {
        $redis = self::open($url, 5)->redis;
        if ($url->login->getValue()) {
            $redis->auth($url->login->getValue());
        }
        if ($url->database !== 0) {
            $redis->select($url->database);
        }
        $redis->setOption(Redis::OPT_MAX_RETRIES, 10);
        return $redis;
    }

    /** Not for commands that can return a nil string: phpredis gives `false` for that, as for a failed write. */
    public function command(#[SensitiveParameter] array $words, float $timeout): mixed
    {
        $reason = 'the connection broke';
        try {
            $this->redis->clearLastError();
            $this->redis->setOption(Redis::OPT_READ_TIMEOUT, $timeout);
            $result = @$this->redis->rawCommand(...$words);
            if ($result !== false) {
                return $result;
            }
        } catch (RedisException $error) {
            $reason = $error->getMessage();
        }
        $reply = trim((string) $this->redis->getLastError());
        throw preg_match('~^[A-Z]+\b~', $reply, $word) ? new RedisFailure($reply, $word[0]) : new RedisFailure($reason);
    }

    private function __construct(string $host, int $port, ?array $tls, SensitiveParameterValue $login, float $timeout)
    {
        $this->redis = new Redis();
        [$address, $context] = $tls === null ? [$host, []] : ["tls://$host", ['stream' => $tls]];
        try {
            if (!@$this->redis->connect($address, $port, $timeout, null, 0, $timeout, $context)) {
                throw new RedisException('check the address, and with TLS the certificates');
            }
            $this->redis->setOption(Redis::OPT_MAX_RETRIES, 0);
        } catch (RedisException $error) {
            throw new RedisFailure("cannot connect to $host" . ($port ? ":$port" : '') . ": {$error->getMessage()}");
        }
        if ($login->getValue()) {
            $this->command(['AUTH', ...$login->getValue()], $timeout);
        }
    }

    private static function findPrimary(RedisUrl $url): array
    {
        $question = ['SENTINEL', 'get-master-addr-by-name', $url->primary];
        $failure = null;
        foreach ($url->servers as [$host, $port]) {
            try {
                $sentinel = new self($host, $port, $url->tls, $url->sentinelLogin, self::SENTINEL_SECONDS);
                return $sentinel->command($question, self::SENTINEL_SECONDS)
                    ?: throw new RedisFailure("$host:$port does not know the name in the URL");
            } catch (RedisFailure $error) {
                $failure = $failure?->rejectsLogin() ? $failure : $error;
            }
        }
        throw new RedisFailure("no Sentinel named the primary: {$failure->getMessage()}", $failure->reply);
    }
}
