"""The asynchronous client of nacos-sdk-python: `steps.py SERVERS NAME`. `failover.py` explains the steps."""

import asyncio
import hashlib
import os
import sys

from v2.nacos import (
    ClientConfigBuilder,
    ConfigParam,
    ListServiceParam,
    NacosConfigService,
    NacosException,
    NacosNamingService,
    RegisterInstanceParam,
    SubscribeServiceParam,
)

GROUP = "DEFAULT_GROUP"


async def until(condition):
    while not condition():
        await asyncio.sleep(0.05)


async def main(servers, name):
    builder = ClientConfigBuilder().server_address(servers)
    if "NACOS_USERNAME" in os.environ:
        builder.username(os.environ["NACOS_USERNAME"]).password(os.environ["NACOS_PASSWORD"])
    configs = await NacosConfigService.create_config_service(builder.build())
    naming = await NacosNamingService.create_naming_service(builder.build())
    data_id, contents, ports = f"{name}.properties", [], []

    async def publish(content, after):
        md5 = hashlib.md5(after.encode()).hexdigest()
        try:
            return await configs.publish_config(ConfigParam(data_id=data_id, group=GROUP, content=content, cas_md5=md5))
        except NacosException:
            return False

    async def on_content(tenant, group, data_id, content):
        contents.append(content)

    async def on_instances(instances):
        ports.extend(instance.port for instance in instances)

    assert not await configs.get_config(ConfigParam(data_id="missing", group=GROUP))
    assert await configs.get_config(ConfigParam(data_id=data_id, group=GROUP)) == "step=0"
    await configs.add_listener(data_id, GROUP, on_content)
    assert await publish("step=1", after="step=0")
    assert not await publish("lost", after="step=0")
    await until(lambda: "step=1" in contents)
    assert await naming.register_instance(RegisterInstanceParam(service_name=name, ip="127.0.0.1", port=1))
    assert name in (await naming.list_services(ListServiceParam(page_size=100))).services
    await naming.subscribe(SubscribeServiceParam(service_name=f"{name}-peer", subscribe_callback=on_instances))
    print("kill", flush=True)
    await until(lambda: "step=2" in contents and 2 in ports)
    assert await publish("step=3", after="step=2")
    print("published with CAS, listened, registered, subscribed", flush=True)
    os._exit(0)


asyncio.run(main(*sys.argv[1:]))
