<?php

declare(strict_types=1);

namespace RmbPeer\Internal;

use DateTimeImmutable;
use InvalidArgumentException;
use RmbPeer\RmbError;
use RmbPeer\Row;

/** @internal The arguments of `where`, and the rows of its response. No I/O. */
final class Query
{
    private const ROWS_MAX = 1000;
    private const OPEN = ['waiting', 'scheduled', 'delivered', 'failed'];
    private const STATES = [...self::OPEN, 'handled', 'cancelled'];

    public function __construct(
        public readonly ?string $key,
        private readonly array $states,
        private readonly array $sites,
        private readonly ?string $command,
        private readonly float $olderThan,
    ) {
        if ($key === '') {
            throw new InvalidArgumentException('a key cannot be empty');
        }
    }

    /** `$after` is the `next` of the previous page, or empty. */
    public function fields(string $after): array
    {
        return [
            'key' => $this->key,
            'states' => array_values($this->states),
            'sites' => array_values($this->sites),
            'command' => $this->command,
            'older_than_s' => $this->olderThan,
            'limit' => self::ROWS_MAX,
            'after' => $after,
        ];
    }

    public static function row(array $fields): Row
    {
        $texts = array_intersect_key($fields, array_flip(['site', 'state', 'why', 'work', 'key', 'uid', 'command']));
        $time = fn (?int $seconds) => $seconds ? new DateTimeImmutable("@$seconds") : null;
        return new Row(...$texts, since: $time($fields['since']), due: $time($fields['due']));
    }

    /**
     * Apply every filter but the key, as a gateway does. Only the fake needs this.
     *
     * @param array<Row> $rows
     * @return list<Row>
     */
    public function select(array $rows): array
    {
        if (array_diff($this->states, self::STATES)) {
            throw new RmbError(400, 'states must have some of: ' . implode(', ', self::STATES), mayHaveRun: false);
        }
        $states = $this->states ?: ($this->key === null ? self::OPEN : self::STATES);
        $isWanted = fn (Row $row) => in_array($row->state, $states, true)
            && (!$this->sites || in_array($row->site, array_map('strval', $this->sites), true))
            && in_array($this->command, [null, '', $row->command], true)
            && $row->since->getTimestamp() <= microtime(true) - $this->olderThan;
        return array_values(array_filter($rows, $isWanted));
    }
}
