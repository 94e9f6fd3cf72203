<?php

declare(strict_types=1);

namespace RmbPeer;

/** The same as `Canceller`. */
interface Superseder extends Canceller
{
}
