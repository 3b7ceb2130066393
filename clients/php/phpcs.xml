<?xml version="1.0"?>
<ruleset name="redislock">
    <file>src</file>
    <file>tests</file>
    <file>../../tests/clients/drivers/php.php</file>
    <file>../../tests/clients/drivers/php_signals.php</file>
    <file>../../benches/peers/php</file>

    <rule ref="PSR12"/>
    <rule ref="Generic.PHP.RequireStrictTypes"/>

    <!-- A script both declares functions and runs them. -->
    <rule ref="PSR1.Files.SideEffects">
        <include-pattern>*/php/src/*</include-pattern>
    </rule>
</ruleset>
