<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use Closure;
use RmbPeer\RmbError;

/** @internal A second process that renews a worker's heartbeat, because PHP has no threads. It ends with the worker. */
final class Renewer
{
    private const PAUSE_SECONDS_MAX = 10; // after an outage of Redis, a heartbeat lasts only 20 s
    private const START_SECONDS = 10;
    private const READY = "ready\n";
    // It must outlast a graceful stop of the whole process group. It is no child, which `pcntl_wait` would wait for.
    private const DETACH = 'trap "" HUP INT TERM; exec 3<&0; "$@" <&3 &';
    private const PROGRAM = 'require $argv[1]; RmbPeer\Internal\Renewer::main();';

    /** @var ?resource freeing it closes the pipes */
    private mixed $shell = null;
    /** @var array<int, resource> */
    private array $pipes = [];
    private bool $isImpossible = false;

    /** @param Closure(RmbError, string): void $report logs an error */
    public function __construct(
        private readonly RedisUrl $url,
        private readonly Lease $lease,
        private readonly Closure $report,
    ) {
    }

    /** Start the process, unless it runs. Report once if that is impossible. */
    public function keepRunning(): void
    {
        if ($this->isImpossible || ($this->shell && !self::isReadable($this->pipes[1], 0))) {
            return;
        }
        $this->isImpossible = !$this->start();
        if ($this->isImpossible) {
            $this->stop();
            $line = 'cannot start the process that renews the lease, which needs proc_open, and phpredis in php.ini. '
                . "A job that takes over {$this->lease->seconds} seconds can run twice, unless it calls Job::renew";
            ($this->report)(new RmbError(RmbError::UNAVAILABLE, $line, mayHaveRun: false), $line);
        }
    }

    public function stop(): void
    {
        [$this->shell, $this->pipes] = [null, []];
    }

    /** The second process. A fork of the worker can hold the pipe open, so it also looks for the worker itself. */
    public static function main(): void
    {
        [$url, $key, $seconds, $worker] = array_map(rawurldecode(...), explode(' ', trim((string) fgets(STDIN))));
        $connection = new Connection(new RedisUrl($url), (int) $seconds);
        $pause = $usualPause = min(self::PAUSE_SECONDS_MAX, $seconds / 3);
        if (!extension_loaded('redis')) {
            return;
        }
        fwrite(STDOUT, self::READY);
        while (!self::isReadable(STDIN, $pause) && (!function_exists('posix_kill') || posix_kill((int) $worker, 0))) {
            try {
                $connection->step($key, 'renew', $seconds);
                $pause = $usualPause;
            } catch (RedisFailure | RmbError) {
                $pause = min(1, $usualPause); // the worker reports failures of Redis
            }
        }
    }

    private function start(): bool
    {
        $this->stop();
        if (PHP_SAPI !== 'cli' || !function_exists('proc_open')) {
            return false;
        }
        $ini = php_ini_loaded_file();
        $php = [PHP_BINARY, ...($ini ? ['-c', $ini] : []), '-d', 'display_errors=stderr', '-r', self::PROGRAM];
        $command = ['/bin/sh', '-c', self::DETACH, 'sh', ...$php, dirname(__DIR__, 2) . '/autoload.php'];
        $this->shell = @proc_open($command, [['pipe', 'r'], ['pipe', 'w']], $this->pipes);
        if (!$this->shell) {
            return false;
        }
        // Other users can read a command line, and the URL has a password.
        $words = [$this->url->text->getValue(), $this->lease->key, (string) $this->lease->seconds, (string) getmypid()];
        @fwrite($this->pipes[0], implode(' ', array_map(rawurlencode(...), $words)) . "\n");
        $isReady = self::isReadable($this->pipes[1], self::START_SECONDS) && fgets($this->pipes[1]) === self::READY;
        if (function_exists('proc_get_status')) {
            proc_get_status($this->shell); // reaps the shell, which otherwise stays until `stop`
        }
        return $isReady;
    }

    /** Return whether a pipe has data or has ended. A signal does not shorten the wait. */
    private static function isReadable(mixed $pipe, float $seconds): bool
    {
        $end = new Deadline($seconds);
        do {
            [$read, $none] = [[$pipe], null];
            $count = @stream_select($read, $none, $none, 0, (int) (1e6 * max(0, $end->secondsLeft())));
        } while ($count === false && !$end->hasPassed());
        return $count > 0;
    }
}
