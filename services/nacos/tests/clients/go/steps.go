// nacos-sdk-go: `steps SERVERS NAME`. failover.py explains the steps.
package main

import (
	"crypto/md5"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/nacos-group/nacos-sdk-go/v2/clients"
	"github.com/nacos-group/nacos-sdk-go/v2/common/constant"
	"github.com/nacos-group/nacos-sdk-go/v2/model"
	"github.com/nacos-group/nacos-sdk-go/v2/vo"
)

const group = "DEFAULT_GROUP"

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func check(holds bool, what string) {
	if !holds {
		panic(what)
	}
}

func until[T comparable](events chan T, wanted T) {
	for <-events != wanted {
	}
}

func main() {
	name, home := os.Args[2], os.Getenv("HOME")
	options := vo.NacosClientParam{ClientConfig: &constant.ClientConfig{
		TimeoutMs: 5000, NotLoadCacheAtStart: true, DisableUseSnapShot: true, LogDir: home, CacheDir: home,
		Username: os.Getenv("NACOS_USERNAME"), Password: os.Getenv("NACOS_PASSWORD"),
	}}
	for _, server := range strings.Split(os.Args[1], ",") {
		addr := netip.MustParseAddrPort(server)
		options.ServerConfigs = append(options.ServerConfigs, *constant.NewServerConfig(addr.Addr().String(), uint64(addr.Port())))
	}
	configs, naming := must(clients.NewConfigClient(options)), must(clients.NewNamingClient(options))
	dataID, contents, ports := name+".properties", make(chan string, 100), make(chan uint64, 100)
	publish := func(content, after string) bool {
		digest := fmt.Sprintf("%x", md5.Sum([]byte(after)))
		done, _ := configs.PublishConfig(vo.ConfigParam{DataId: dataID, Group: group, Content: content, CasMd5: digest})
		return done
	}

	check(must(configs.GetConfig(vo.ConfigParam{DataId: "missing", Group: group})) == "", "a missing configuration is empty")
	check(must(configs.GetConfig(vo.ConfigParam{DataId: dataID, Group: group})) == "step=0", "the first content")
	onChange := func(_, _, _, content string) { contents <- content }
	check(configs.ListenConfig(vo.ConfigParam{DataId: dataID, Group: group, OnChange: onChange}) == nil, "a listener")
	check(publish("step=1", "step=0"), "a publication with the right digest")
	check(!publish("lost", "step=0"), "a publication with an old digest")
	until(contents, "step=1")
	instance := vo.RegisterInstanceParam{ServiceName: name, Ip: "127.0.0.1", Port: 1, Weight: 1, Enable: true, Healthy: true, Ephemeral: true}
	check(must(naming.RegisterInstance(instance)), "a registration")
	services := must(naming.GetAllServicesInfo(vo.GetAllServiceInfoParam{PageNo: 1, PageSize: 100}))
	check(slices.Contains(services.Doms, name), "the list of services")
	onInstances := func(instances []model.Instance, _ error) {
		for _, instance := range instances {
			ports <- instance.Port
		}
	}
	check(naming.Subscribe(&vo.SubscribeParam{ServiceName: name + "-peer", SubscribeCallback: onInstances}) == nil, "a subscription")
	fmt.Println("kill")
	until(contents, "step=2")
	until(ports, 2)
	check(publish("step=3", "step=2"), "a publication after the failures")
	fmt.Println("published with CAS, listened, registered, subscribed")
}
