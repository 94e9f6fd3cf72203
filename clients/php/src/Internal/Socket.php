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
    private const NAME_SECONDS = 2;

    private readonly Redis $redis;

    public function __construct(string $host, int $port, ?array $tls, SensitiveParameterValue $login, float $timeout)
    {
        $this->redis = self::dial($host, $port, $tls, $timeout);
        if ($login->getValue()) {
            $this->command(['AUTH', ...$login->getValue()], $timeout);
        }
    }

    /** Connect to the URL's server, or to the primary that its Sentinels name. */
    public static function open(RedisUrl $url, Sentinels $sentinels, float $timeout): self
    {
        [$host, $port] = $url->primary === null ? $url->servers[0] : $sentinels->primary();
        $limit = $url->primary === null ? $timeout : Sentinels::SECONDS; // the next attempt may find a new primary
        $socket = new self($host, (int) $port, $url->tls, $url->login, $limit);
        if ($url->database !== 0) {
            $socket->command(['SELECT', $url->database], $timeout);
        }
        return $socket;
    }

    /** Connect with the defaults of phpredis, which reconnects with the arguments of `auth` and `select`. */
    public static function plain(RedisUrl $url): Redis
    {
        $redis = self::open($url, new Sentinels($url), 5)->redis;
        $redis->setOption(Redis::OPT_READ_TIMEOUT, 5);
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

    /** PHP tries each address of a name, but a silent one uses up the timeout. The others are then tried singly. */
    private static function dial(string $host, int $port, ?array $tls, float $timeout): Redis
    {
        $isName = $port !== 0 && !filter_var($host, FILTER_VALIDATE_IP);
        try {
            return self::connect($host, $port, $tls, $isName ? min($timeout, self::NAME_SECONDS) : $timeout);
        } catch (RedisFailure $failure) {
            $addresses = $isName ? (@gethostbynamel($host) ?: []) : [];
        }
        $named = $tls === null ? null : $tls + ['peer_name' => $host];
        foreach (array_reverse($addresses) as $address) {
            try {
                return self::connect($address, $port, $named, $timeout / count($addresses));
            } catch (RedisFailure) {
                continue;
            }
        }
        throw $failure;
    }

    private static function connect(string $host, int $port, ?array $tls, float $timeout): Redis
    {
        $redis = new Redis();
        [$address, $context] = $tls === null ? [$host, []] : ["tls://$host", ['stream' => $tls]];
        try {
            if (!@$redis->connect($address, $port, $timeout, null, 0, $timeout, $context)) {
                throw new RedisException('check the address, and with TLS the certificates');
            }
            $redis->setOption(Redis::OPT_MAX_RETRIES, 0);
        } catch (RedisException $error) {
            throw new RedisFailure("cannot connect to $host" . ($port ? ":$port" : '') . ": {$error->getMessage()}");
        }
        return $redis;
    }
}
